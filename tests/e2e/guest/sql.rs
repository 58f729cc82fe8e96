//! Runs each line of its input on a SQLite database, and prints the rows with `|` between their
//! columns. Exits at the first error. The micro image has no database of its own.

use std::ffi::{CStr, CString, c_char, c_int, c_void};
use std::ptr::null_mut;

type Row = extern "C" fn(*mut c_void, c_int, *const *const c_char, *mut c_void) -> c_int;

#[link(name = "libsqlite3.so.0", modifiers = "+verbatim")]
unsafe extern "C" {
    fn sqlite3_open(path: *const c_char, database: *mut *mut c_void) -> c_int;
    fn sqlite3_exec(
        database: *mut c_void,
        statements: *const c_char,
        row: Row,
        context: *mut c_void,
        message: *mut *mut c_char,
    ) -> c_int;
}

extern "C" fn print(_: *mut c_void, n: c_int, row: *const *const c_char, _: *mut c_void) -> c_int {
    // SAFETY: SQLite passes `n` pointers, each null or to a NUL-terminated string.
    let columns = (0..n as usize).map(|at| unsafe {
        let column = (*row.add(at)).as_ref();
        column.map_or("".into(), |text| CStr::from_ptr(text).to_string_lossy())
    });
    println!("{}", columns.collect::<Vec<_>>().join("|"));
    0
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let path = CString::new(std::env::args().nth(1).ok_or("usage: sql DATABASE")?)?;
    let mut database = null_mut();
    // SAFETY: both pointers are valid during the call.
    let code = unsafe { sqlite3_open(path.as_ptr(), &mut database) };
    assert_eq!(code, 0, "SQLite's result code for {path:?}");
    for line in std::io::stdin().lines() {
        let line = CString::new(line?)?;
        // SAFETY: the database is open, and the last two arguments are optional.
        let code = unsafe { sqlite3_exec(database, line.as_ptr(), print, null_mut(), null_mut()) };
        assert_eq!(code, 0, "SQLite's result code for {line:?}");
    }
    Ok(())
}
