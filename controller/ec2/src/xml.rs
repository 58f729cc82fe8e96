//! The tree of a response, which filters search and which is written as XML.

use std::borrow::Cow;

/// `xml! { name: value, … }` builds an element's children. A name that starts with `_` is only for
/// filters, and is not written.
macro_rules! xml {
    ($($name:ident: $value:expr),* $(,)?) => {
        $crate::xml::Xml::Fields(vec![$((stringify!($name), $crate::xml::Xml::from($value))),*])
    };
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Xml {
    Absent,
    Text(Cow<'static, str>),
    Fields(Vec<(&'static str, Xml)>),
    /// Like `Fields`, for names that are known only at run time.
    Named(Vec<(String, Xml)>),
    /// A list, which is written as `<item>` elements.
    List(Vec<Xml>),
}

impl From<&'static str> for Xml {
    fn from(text: &'static str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Xml {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

impl From<&String> for Xml {
    fn from(text: &String) -> Self {
        text.clone().into()
    }
}

impl From<bool> for Xml {
    fn from(value: bool) -> Self {
        if value { "true" } else { "false" }.into()
    }
}

macro_rules! numbers {
    ($($type:ty),*) => {$(
        impl From<$type> for Xml {
            fn from(number: $type) -> Self {
                number.to_string().into()
            }
        }
    )*};
}
numbers!(i32, i64, u32, u64);

impl<T: Into<Self>> From<Option<T>> for Xml {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Absent, Into::into)
    }
}

pub fn list<T: Into<Xml>>(items: impl IntoIterator<Item = T>) -> Xml {
    Xml::List(items.into_iter().map(Into::into).collect())
}

/// Returns a list in Auto Scaling's form, whose elements are named `member`.
pub fn members<T: Into<Xml>>(items: impl IntoIterator<Item = T>) -> Xml {
    Xml::Fields(
        items
            .into_iter()
            .map(|item| ("member", item.into()))
            .collect(),
    )
}

/// Returns `None` for an empty text, by which the API means that there is no value.
pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Formats milliseconds since the Unix epoch in ISO 8601.
pub fn time(ms: u64) -> Xml {
    let at = i64::try_from(ms)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.map(|at| format!("{at:.3}")).into()
}

/// Returns the response of an action that has no result.
pub fn done() -> Xml {
    xml! { return: true }
}

pub const EMPTY: Xml = Xml::List(Vec::new());

impl Xml {
    pub fn get(&self, name: &str) -> &Self {
        let Self::Fields(fields) = self else {
            return &Self::Absent;
        };
        let field = fields.iter().find(|(field_name, _)| *field_name == name);
        field.map_or(&Self::Absent, |(_, value)| value)
    }

    pub fn text(&self) -> &str {
        match self {
            Self::Text(text) => text,
            _ => "",
        }
    }

    pub fn items(&self) -> &[Self] {
        match self {
            Self::List(items) => items,
            _ => &[],
        }
    }

    /// Makes an empty list absent, because EC2 leaves out some lists if they are empty.
    pub fn unless_empty(self) -> Self {
        if self.items().is_empty() {
            Self::Absent
        } else {
            self
        }
    }

    /// Returns these fields, followed by those of `more`.
    pub fn and(mut self, more: Self) -> Self {
        if let (Self::Fields(fields), Self::Fields(more)) = (&mut self, more) {
            fields.extend(more);
        }
        self
    }

    /// Returns whether a text at this path passes the test. A path leads through all list items.
    pub fn any(&self, path: &[String], test: &mut dyn FnMut(&str) -> bool) -> bool {
        match (self, path.split_first()) {
            (Self::List(items), _) => items.iter().any(|item| item.any(path, test)),
            (Self::Text(text), None) => test(text),
            // Filters name a list without its suffix `Set`.
            (Self::Fields(fields), Some((name, rest))) => {
                fields.iter().any(|(field_name, value)| {
                    matches!(field_name.strip_prefix(name.as_str()), Some("" | "Set"))
                        && value.any(rest, test)
                })
            }
            _ => false,
        }
    }

    fn write(&self, name: &str, out: &mut String) {
        if matches!(self, Self::Absent) || name.starts_with('_') {
            return;
        }
        out.push('<');
        out.push_str(name);
        out.push('>');
        self.write_content(out);
        out.push_str("</");
        out.push_str(name);
        out.push('>');
    }

    fn write_content(&self, out: &mut String) {
        match self {
            Self::Absent => {}
            Self::Text(text) => escape(text, out),
            Self::Fields(fields) => fields
                .iter()
                .for_each(|(name, value)| value.write(name, out)),
            Self::Named(fields) => fields
                .iter()
                .for_each(|(name, value)| value.write(name, out)),
            Self::List(items) => items.iter().for_each(|item| item.write("item", out)),
        }
    }

    pub fn document(&self, root: &str, namespace: Option<&str>) -> String {
        let namespace = namespace.map_or(String::new(), |uri| format!(" xmlns=\"{uri}\""));
        let mut out = format!("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<{root}{namespace}>");
        self.write_content(&mut out);
        out + "</" + root + ">"
    }
}

fn escape(text: &str, out: &mut String) {
    for letter in text.chars() {
        match letter {
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '&' => out.push_str("&amp;"),
            // XML 1.0 cannot hold these, even as references.
            '\0'..='\u{8}' | '\u{b}'..='\u{1f}' | '\u{fffe}' | '\u{ffff}' => out.push('\u{fffd}'),
            letter => out.push(letter),
        }
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn text_stays_text_and_hidden_fields_are_not_written() {
        let tree =
            xml! { set: list([xml! { key: "<a>&\0\u{ffff}" }]), _own: 1, none: None::<bool> };
        let expected = "<R><set><item><key>&lt;a&gt;&amp;\u{fffd}\u{fffd}</key></item></set></R>";
        assert_eq!(tree.document("R", None).lines().nth(1), Some(expected));
        assert_eq!(time(1_500).text(), "1970-01-01T00:00:01.500Z");
    }
}
