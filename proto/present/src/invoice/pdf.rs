//! Writes an invoice as a PDF file.

use nube_proto::v1::Invoice;
use pdf_writer::{Content, Name, Pdf, Rect, Ref, Str, TextStr};

use super::document::Document;
use super::font::Font;
use super::layout::{self, Mark, PAGE_HEIGHT, PAGE_WIDTH, RIGHT};

const FONT_NAMES: [Name<'static>; 2] = [Name(b"Regular"), Name(b"Bold")];

/// The document on A4 pages, in DejaVu Sans or in `font`, a TrueType or OpenType file. The same
/// arguments give the same bytes. Fails if the font is unusable or lacks a character.
pub fn pdf(invoice: &Invoice, font: Option<&[u8]>) -> Result<Vec<u8>, String> {
    let document = Document::new(invoice);
    let mut fonts = [
        Font::new(font.unwrap_or(dejavu::sans::regular()))?,
        Font::new(font.unwrap_or(dejavu::sans::bold()))?,
    ];
    let mut pdf = Pdf::new();
    let mut next = Ref::new(1);
    let [catalog, info, tree, regular, bold] = [(); 5].map(|()| next.bump());
    pdf.catalog(catalog).pages(tree).lang(TextStr("en"));
    pdf.document_info(info).title(TextStr(&document.heading()));
    let pages = layout::pages(&document, &fonts);
    let page_ids: Vec<Ref> = pages.iter().map(|_| next.bump()).collect();
    pdf.pages(tree)
        .kids(page_ids.iter().copied())
        .count(i32::try_from(pages.len()).unwrap_or(i32::MAX));
    for (marks, id) in pages.iter().zip(page_ids) {
        let contents = next.bump();
        pdf.stream(contents, &draw(marks, &mut fonts)?);
        pdf.page(id)
            .parent(tree)
            .media_box(Rect::new(0.0, 0.0, PAGE_WIDTH, PAGE_HEIGHT))
            .contents(contents)
            .resources()
            .fonts()
            .pair(FONT_NAMES[0], regular)
            .pair(FONT_NAMES[1], bold);
    }
    for (font, id) in fonts.iter().zip([regular, bold]) {
        font.embed(&mut pdf, id, &mut next)?;
    }
    Ok(pdf.finish())
}

fn draw(marks: &[Mark], fonts: &mut [Font<'_>; 2]) -> Result<Vec<u8>, String> {
    let mut content = Content::new();
    for mark in marks {
        match mark {
            Mark::Text { x, y, style, text } => {
                let codes = fonts[style.font].encode(text)?;
                content
                    .set_fill_gray(style.gray)
                    .begin_text()
                    .set_font(FONT_NAMES[style.font], style.size)
                    .next_line(*x, *y)
                    .show(Str(&codes))
                    .end_text();
            }
            Mark::Rule { x, y, gray } => {
                content
                    .set_fill_gray(*gray)
                    .rect(*x, *y, RIGHT - *x, 0.5)
                    .fill_nonzero();
            }
        }
    }
    Ok(content.finish().into_vec())
}
