//! Measures text in a font, and embeds the glyphs that were used in a PDF. Each character is one
//! glyph, set from left to right: there is no shaping.

use std::collections::BTreeMap;

use pdf_writer::types::{CidFontType, FontFlags, SystemInfo, UnicodeCmap};
use pdf_writer::{Finish, Name, Pdf, Rect, Ref, Str};
use subsetter::GlyphRemapper;
use ttf_parser::{Face, GlyphId, RawFace, Tag, name_id};

const IDENTITY: SystemInfo<'static> = SystemInfo {
    registry: Str(b"Adobe"),
    ordering: Str(b"Identity"),
    supplement: 0,
};

/// The characters of a text that a font file cannot draw: all of them if it has no outlines.
pub fn lacking(font: &[u8], text: &str) -> String {
    let font = Font::new(font).ok();
    let font =
        font.filter(|font| font.face.tables().glyf.is_some() || font.face.tables().cff.is_some());
    let is_lacking = |c: &char| !c.is_control() && !font.as_ref().is_some_and(|font| font.has(*c));
    text.chars().filter(is_lacking).collect()
}

/// The same for the built-in font.
pub fn lacking_by_default(text: &str) -> String {
    let bold = lacking(dejavu::sans::bold(), text);
    let regular = lacking(dejavu::sans::regular(), text);
    let is_lacking = |c: &char| bold.contains(*c) || regular.contains(*c);
    text.chars().filter(is_lacking).collect()
}

/// Splits a text by the font that draws it: the chosen one, or else the first other that can. A
/// character that no font has is replaced, because an issued invoice must always be printable.
pub(super) fn runs(fonts: &[Font<'_>], chosen: usize, text: &str) -> Vec<(usize, String)> {
    let mut runs: Vec<(usize, String)> = Vec::new();
    for c in text.chars() {
        let font_of = |c| {
            [chosen]
                .into_iter()
                .chain(0..fonts.len())
                .find(|font| fonts[*font].has(c))
        };
        let drawn = [c, char::REPLACEMENT_CHARACTER, '?']
            .into_iter()
            .find_map(|c| Some((font_of(c)?, c)));
        let (font, c) = drawn.unwrap_or((chosen, c));
        match runs.last_mut().filter(|(run_font, _)| *run_font == font) {
            Some((_, run_text)) => run_text.push(c),
            None => runs.push((font, c.into())),
        }
    }
    runs
}

pub(super) struct Font<'a> {
    data: &'a [u8],
    face: Face<'a>,
    glyphs: GlyphRemapper,
    /// By glyph id in the subset, which is also the character code in the PDF.
    characters: BTreeMap<u16, char>,
}

impl<'a> Font<'a> {
    pub fn new(data: &'a [u8]) -> Result<Self, String> {
        let face = Face::parse(data, 0)
            .map_err(|error| format!("the font is not a TrueType or OpenType file: {error}"))?;
        Ok(Self {
            data,
            face,
            glyphs: GlyphRemapper::new(),
            characters: BTreeMap::new(),
        })
    }

    fn has(&self, c: char) -> bool {
        // Glyph 0 is the placeholder for a missing character.
        matches!(self.face.glyph_index(c), Some(GlyphId(1..)))
    }

    /// Returns the width of a text at this font size, in the unit of `size`.
    pub fn width(&self, text: &str, size: f32) -> f32 {
        let glyphs = text.chars().filter_map(|c| self.face.glyph_index(c));
        glyphs.map(|glyph| self.advance(glyph)).sum::<f32>() * size / 1000.0
    }

    /// Returns the character codes of a text, and adds its glyphs to the subset.
    pub fn encode(&mut self, text: &str) -> Result<Vec<u8>, String> {
        let mut codes = Vec::new();
        for c in text.chars() {
            let Some(GlyphId(glyph @ 1..)) = self.face.glyph_index(c) else {
                return Err(format!(
                    "no font has the character {c:?} (U+{:04X}); install one that has, such as \
                     fonts-noto-cjk, or pass it to `cloudctl invoice download` with --font",
                    u32::from(c)
                ));
            };
            let code = self.glyphs.remap(glyph);
            self.characters.entry(code).or_insert(c);
            codes.extend(code.to_be_bytes());
        }
        Ok(codes)
    }

    /// Writes the subset as the object `id`, and its parts as new objects from `next`.
    pub fn embed(&self, pdf: &mut Pdf, id: Ref, next: &mut Ref) -> Result<(), String> {
        let [cid_id, descriptor_id, cmap_id, file_id] = [(); 4].map(|()| next.bump());
        let subset = subsetter::subset(self.data, 0, &self.glyphs).map_err(|error| {
            format!("cannot embed the font: {error}; pass another font with --font")
        })?;
        let tables = RawFace::parse(&subset, 0).ok();
        let cff = tables.and_then(|tables| tables.table(Tag::from_bytes(b"CFF ")));
        let name = self.subset_name(&subset);
        let name = Name(name.as_bytes());
        pdf.type0_font(id)
            .base_font(name)
            .encoding_predefined(Name(b"Identity-H"))
            .descendant_font(cid_id)
            .to_unicode(cmap_id);

        // The CID font has the glyphs' widths.
        let mut cid = pdf.cid_font(cid_id);
        cid.base_font(name)
            .system_info(IDENTITY)
            .font_descriptor(descriptor_id);
        let glyphs = self.glyphs.remapped_gids();
        cid.widths()
            .consecutive(0, glyphs.map(|glyph| self.advance(GlyphId(glyph))));
        if cff.is_some() {
            cid.subtype(CidFontType::Type0);
        } else {
            cid.subtype(CidFontType::Type2)
                .cid_to_gid_map_predefined(Name(b"Identity"));
        }
        cid.finish();

        // The descriptor has the font's metrics, and refers to the file with the outlines.
        let bounds = self.face.global_bounding_box();
        let [left, bottom, right, top] =
            [bounds.x_min, bounds.y_min, bounds.x_max, bounds.y_max].map(|units| self.scale(units));
        let ascender = self.face.ascender();
        let mut descriptor = pdf.font_descriptor(descriptor_id);
        descriptor
            .name(name)
            .flags(FontFlags::SYMBOLIC)
            .bbox(Rect::new(left, bottom, right, top))
            .italic_angle(self.face.italic_angle())
            .ascent(self.scale(ascender))
            .descent(self.scale(self.face.descender()))
            .cap_height(self.scale(self.face.capital_height().unwrap_or(ascender)))
            // PDF requires a stem width, which fonts do not record.
            .stem_v(80.0);
        if let Some(cff) = cff {
            descriptor.font_file3(file_id);
            descriptor.finish();
            pdf.stream(file_id, cff)
                .pair(Name(b"Subtype"), Name(b"CIDFontType0C"));
        } else {
            descriptor.font_file2(file_id);
            descriptor.finish();
            let length = i32::try_from(subset.len()).unwrap_or(i32::MAX);
            pdf.stream(file_id, &subset).pair(Name(b"Length1"), length);
        }

        // The map from codes to characters lets readers search and copy the text.
        let mut cmap = UnicodeCmap::<u16>::new(Name(b"Custom"), IDENTITY);
        for (code, c) in &self.characters {
            cmap.pair(*code, *c);
        }
        pdf.stream(cmap_id, cmap.finish().as_slice());
        Ok(())
    }

    /// Returns the font's name after six capital letters, which PDF requires to differ by subset.
    fn subset_name(&self, subset: &[u8]) -> String {
        let mix = |hash: u32, byte: &u8| hash.wrapping_mul(31).wrapping_add(u32::from(*byte));
        let hash = subset.iter().fold(0, mix);
        let letter = |place: u32| char::from(b'A' + (hash / 26_u32.pow(place) % 26) as u8);
        let prefix: String = (0..6).map(letter).collect();
        let names = self.face.names().into_iter();
        let name = names
            .filter(|name| name.name_id == name_id::POST_SCRIPT_NAME)
            .find_map(|name| name.to_string());
        format!("{prefix}+{}", name.as_deref().unwrap_or("Font"))
    }

    fn advance(&self, glyph: GlyphId) -> f32 {
        self.scale(self.face.glyph_hor_advance(glyph).unwrap_or(0))
    }

    /// Converts font units to thousandths of the font size.
    fn scale(&self, units: impl Into<f32>) -> f32 {
        let units: f32 = units.into();
        units * 1000.0 / f32::from(self.face.units_per_em())
    }
}

#[cfg(test)]
mod test {
    use super::*;

    #[test]
    fn a_character_without_a_font_is_replaced() {
        let mut fonts = [Font::new(dejavu::sans::regular()).expect("a font")];
        let runs = runs(&fonts, 0, "Café 🚀 GmbH");
        assert_eq!(runs, [(0, "Café \u{fffd} GmbH".to_owned())]);
        assert!(fonts[0].encode(&runs[0].1).is_ok());
    }
}
