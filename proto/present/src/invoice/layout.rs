//! Places an invoice on A4 pages. Lengths are points, measured from the bottom left corner.

use std::iter::once;

use super::document::{Document, Row, wrap};
use super::font::{Font, runs};

pub(super) const PAGE_WIDTH: f32 = 595.28;
pub(super) const PAGE_HEIGHT: f32 = 841.89;
const LEFT: f32 = 56.0;
pub(super) const RIGHT: f32 = PAGE_WIDTH - LEFT;
const MIDDLE: f32 = PAGE_WIDTH / 2.0;
const TOP: f32 = PAGE_HEIGHT - 56.0;
/// The footer is below this.
const BOTTOM: f32 = 76.0;
const GAP: f32 = 20.0;
/// Above and below a rule.
const PADDING: f32 = 3.0;
/// The width of the labels of the facts, such as "Date of issue".
const FACT_LABEL_WIDTH: f32 = 100.0;
const TOTAL_AMOUNT_WIDTH_MIN: f32 = 60.0;
const TOTAL_LABEL_WIDTH_MIN: f32 = 160.0;
/// The distance between lines, as a multiple of the font size.
const LEADING: f32 = 1.5;

const BLACK: f32 = 0.0;
const DARK_GRAY: f32 = 0.4;
const LIGHT_GRAY: f32 = 0.85;

const TITLE: Style = Style::new(true, 22.0, BLACK);
const TOTAL: Style = Style::new(true, 11.0, BLACK);
const NUMBER: Style = Style::new(false, 12.0, DARK_GRAY);
const STRONG: Style = Style::new(true, 9.0, BLACK);
const BODY: Style = Style::new(false, 9.0, BLACK);
const LABEL: Style = Style::new(false, 9.0, DARK_GRAY);
const FOOTER: Style = Style::new(false, 6.0, DARK_GRAY);

const FULL: Column = Column::Left(LEFT, RIGHT);

#[derive(Clone, Copy)]
pub(super) struct Style {
    /// 0 for the regular font, 1 for the bold one.
    pub font: usize,
    pub size: f32,
    pub gray: f32,
}

impl Style {
    const fn new(bold: bool, size: f32, gray: f32) -> Self {
        let font = bold as usize;
        Self { font, size, gray }
    }
}

pub(super) enum Mark {
    /// Its baseline starts at `x`, `y`.
    Text {
        x: f32,
        y: f32,
        style: Style,
        text: String,
    },
    /// A horizontal line from `x` to the right margin.
    Rule { x: f32, y: f32, gray: f32 },
}

/// An alignment, with the left and the right edge.
#[derive(Clone, Copy)]
enum Column {
    Left(f32, f32),
    Right(f32, f32),
}

/// Wrapped text in a column.
struct Block {
    column: Column,
    lines: Vec<(Style, String)>,
}

struct Layout<'a> {
    fonts: &'a [Font<'a>],
    full_pages: Vec<Vec<Mark>>,
    page: Vec<Mark>,
    /// The top of the free space on `page`.
    y: f32,
}

/// Returns the marks of each page.
pub(super) fn pages(document: &Document, fonts: &[Font<'_>]) -> Vec<Vec<Mark>> {
    let mut layout = Layout {
        fonts,
        full_pages: Vec::new(),
        page: Vec::new(),
        y: TOP,
    };
    layout.head(document);
    layout.table(document);
    layout.totals(document);
    for note in &document.notes {
        layout.y -= PADDING;
        layout.row(&[layout.block(FULL, BODY, note)]);
    }
    layout.break_page();
    // The footers come last, because they state the number of pages.
    let mut pages = std::mem::take(&mut layout.full_pages);
    let count = pages.len();
    for (index, page) in pages.iter_mut().enumerate() {
        layout.footer(document, &format!("Page {} of {count}", index + 1));
        page.append(&mut layout.page);
    }
    pages
}

impl Layout<'_> {
    /// Places the title, the parties side by side, and the facts.
    fn head(&mut self, document: &Document) {
        self.row(&[self.block(FULL, TITLE, document.title)]);
        self.row(&[self.block(FULL, NUMBER, &document.number)]);
        self.y -= GAP;
        let columns = [
            Column::Left(LEFT, MIDDLE - GAP),
            Column::Left(MIDDLE, RIGHT),
        ];
        let mut parties = Vec::new();
        for ((role, lines), column) in document.parties.iter().zip(columns) {
            let mut block = self.block(column, LABEL, role);
            for (index, line) in lines.iter().enumerate() {
                let style = if index == 0 { STRONG } else { BODY };
                block.lines.extend(self.block(column, style, line).lines);
            }
            parties.push(block);
        }
        self.row(&parties);
        self.y -= GAP;
        let edge = LEFT + FACT_LABEL_WIDTH;
        for (label, value) in &document.facts {
            self.row(&[
                self.block(Column::Left(LEFT, edge), LABEL, label),
                self.block(Column::Left(edge, RIGHT), BODY, value),
            ]);
        }
        self.y -= GAP;
    }

    /// Places the invoice's lines, and repeats the header on each page.
    fn table(&mut self, document: &Document) {
        let width = |column: usize| {
            let rows = once(&document.header).chain(&document.rows);
            rows.map(|row| self.width(STRONG, &row[column]))
                .fold(0.0, f32::max)
        };
        // These are the left edges of the columns, from the right. The description gets the rest.
        let amount = RIGHT - width(4) - GAP;
        let price = amount - width(3) - GAP;
        let unit = price - width(2) - PADDING;
        let count = unit - width(1) - GAP;
        let columns = [
            Column::Left(LEFT, count),
            Column::Right(count, unit - PADDING),
            Column::Left(unit, price),
            Column::Right(price, amount),
            Column::Right(amount, RIGHT),
        ];
        let header = self.blocks(columns, STRONG, &document.header);
        for (index, row) in document.rows.iter().enumerate() {
            let row = self.blocks(columns, BODY, row);
            let above = if index == 0 {
                height(&header) + 2.0 * PADDING
            } else {
                0.0
            };
            if self.reserve(above + height(&row)) || index == 0 {
                self.row(&header);
                self.rule(LEFT, BLACK);
            }
            self.row(&row);
            self.rule(LEFT, LIGHT_GRAY);
        }
    }

    /// Places the subtotals and the total, all on one page.
    fn totals(&mut self, document: &Document) {
        let (_, total_amount) = &document.total;
        let edge = RIGHT - self.width(TOTAL, total_amount).max(TOTAL_AMOUNT_WIDTH_MIN) - GAP;
        let left = MIDDLE.min(edge - TOTAL_LABEL_WIDTH_MIN);
        let sum = |style: Style, (label, amount): &(String, String)| {
            [
                self.block(Column::Left(left, edge), style, label),
                self.block(Column::Right(edge, RIGHT), style, amount),
            ]
        };
        let subtotals: Vec<_> = document
            .subtotals
            .iter()
            .map(|subtotal| sum(BODY, subtotal))
            .collect();
        let total = sum(TOTAL, &document.total);
        let needed: f32 = subtotals.iter().map(|row| height(row)).sum();
        self.y -= PADDING;
        self.reserve(needed + 2.0 * PADDING + height(&total));
        for row in &subtotals {
            self.row(row);
        }
        self.rule(left, BLACK);
        self.row(&total);
        self.y -= GAP;
    }

    fn footer(&mut self, document: &Document, page_number: &str) {
        self.y = BOTTOM - GAP;
        self.rule(LEFT, LIGHT_GRAY);
        let top = self.y;
        for hash in &document.hashes {
            self.put(FULL, FOOTER, hash);
            self.y -= FOOTER.size * LEADING;
        }
        self.y = top;
        for text in [document.heading().as_str(), page_number] {
            self.put(Column::Right(LEFT, RIGHT), FOOTER, text);
            self.y -= FOOTER.size * LEADING;
        }
    }

    fn width(&self, style: Style, text: &str) -> f32 {
        let runs = runs(self.fonts, style.font, text).into_iter();
        runs.map(|(font, text)| self.fonts[font].width(&text, style.size))
            .sum()
    }

    fn block(&self, column: Column, style: Style, text: &str) -> Block {
        let (Column::Left(left, right) | Column::Right(left, right)) = column;
        let lines = wrap(text, |line| self.width(style, line) <= right - left);
        let lines = lines.into_iter().map(|line| (style, line)).collect();
        Block { column, lines }
    }

    fn blocks(&self, columns: [Column; 5], style: Style, row: &Row) -> Vec<Block> {
        let texts = columns.into_iter().zip(row);
        texts
            .map(|(column, text)| self.block(column, style, text))
            .collect()
    }

    /// Places blocks side by side, and continues on the next page if needed.
    fn row(&mut self, blocks: &[Block]) {
        for (index, line_height) in line_heights(blocks).enumerate() {
            self.reserve(line_height);
            for block in blocks {
                if let Some((style, text)) = block.lines.get(index) {
                    self.put(block.column, *style, text);
                }
            }
            self.y -= line_height;
        }
    }

    /// Places one line of text at the current height, without moving down.
    fn put(&mut self, column: Column, style: Style, text: &str) {
        let x = match column {
            Column::Left(left, _) => left,
            Column::Right(_, right) => right - self.width(style, text),
        };
        // This baseline centers capital letters in the line.
        let y = self.y - style.size * 1.1;
        if !text.is_empty() {
            let text = text.to_owned();
            self.page.push(Mark::Text { x, y, style, text });
        }
    }

    fn rule(&mut self, x: f32, gray: f32) {
        let y = self.y - PADDING;
        self.page.push(Mark::Rule { x, y, gray });
        self.y = y - PADDING;
    }

    /// Starts a new page if less than `height` is free, and returns whether it did.
    fn reserve(&mut self, height: f32) -> bool {
        let is_full = self.y - height < BOTTOM;
        if is_full {
            self.break_page();
        }
        is_full
    }

    fn break_page(&mut self) {
        self.full_pages.push(std::mem::take(&mut self.page));
        self.y = TOP;
    }
}

/// Returns the height of each line of blocks that stand side by side.
fn line_heights(blocks: &[Block]) -> impl Iterator<Item = f32> {
    (0_usize..).map_while(move |index| {
        let lines = blocks.iter().filter_map(|block| block.lines.get(index));
        lines
            .map(|(style, _)| style.size * LEADING)
            .reduce(f32::max)
    })
}

fn height(blocks: &[Block]) -> f32 {
    line_heights(blocks).sum()
}
