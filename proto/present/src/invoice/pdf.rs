//! Writes an invoice as a PDF file.

use nube_proto::v1::Invoice;
use pdf_writer::{Content, Name, Pdf, Rect, Ref, Str, TextStr};

use super::document::Document;
use super::font::{Font, runs};
use super::layout::{self, Mark, PAGE_HEIGHT, PAGE_WIDTH, RIGHT};

/// The regular font, the bold one, and then the fallbacks.
fn font_name(font: usize) -> String {
    match font {
        0 => "Regular".to_owned(),
        1 => "Bold".to_owned(),
        _ => format!("Fallback{font}"),
    }
}

/// The document on A4 pages, in DejaVu Sans or in `font`. Characters that it lacks come from the
/// `fallbacks`. All are TrueType or OpenType files. The same arguments give the same bytes. Fails if
/// a font is unusable, or if none has a character.
pub fn pdf(
    invoice: &Invoice,
    font: Option<&[u8]>,
    fallbacks: &[Vec<u8>],
) -> Result<Vec<u8>, String> {
    let document = Document::new(invoice);
    let regular_and_bold =
        [dejavu::sans::regular(), dejavu::sans::bold()].map(|built_in| font.unwrap_or(built_in));
    let files = regular_and_bold
        .into_iter()
        .chain(fallbacks.iter().map(Vec::as_slice));
    let mut fonts = files.map(Font::new).collect::<Result<Vec<_>, _>>()?;
    let mut pdf = Pdf::new();
    let mut next = Ref::new(1);
    let [catalog, info, tree] = [(); 3].map(|()| next.bump());
    let font_ids: Vec<_> = (0..fonts.len())
        .map(|index| (font_name(index), next.bump()))
        .collect();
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
            .pairs(
                font_ids
                    .iter()
                    .map(|(name, id)| (Name(name.as_bytes()), *id)),
            );
    }
    for (font, (_, id)) in fonts.iter().zip(&font_ids) {
        font.embed(&mut pdf, *id, &mut next)?;
    }
    Ok(pdf.finish())
}

/// Returns the content stream of a page, and adds the glyphs that it uses to the fonts' subsets.
fn draw(marks: &[Mark], fonts: &mut [Font<'_>]) -> Result<Vec<u8>, String> {
    let mut content = Content::new();
    for mark in marks {
        match mark {
            Mark::Text { x, y, style, text } => {
                content.set_fill_gray(style.gray).begin_text();
                for (index, (font, text)) in runs(fonts, style.font, text).into_iter().enumerate() {
                    content.set_font(Name(font_name(font).as_bytes()), style.size);
                    if index == 0 {
                        content.next_line(*x, *y);
                    }
                    content.show(Str(&fonts[font].encode(&text)?));
                }
                content.end_text();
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
