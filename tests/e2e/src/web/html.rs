//! Reads the markup that the console's templates write. It is not a general HTML parser.

/// The start tag of an element, with its attributes.
#[derive(Debug, Clone, Copy)]
pub struct Tag<'a> {
    attributes: &'a str,
    /// Up to the next tag.
    text: &'a str,
}

impl Tag<'_> {
    pub fn get(&self, attribute: &str) -> Option<String> {
        let (_, rest) = self.attributes.split_once(&format!(" {attribute}=\""))?;
        rest.split('"').next().map(unescape)
    }

    /// Whether it has this attribute without a value.
    pub fn is(&self, attribute: &str) -> bool {
        let unquoted = self.attributes.split('"').step_by(2);
        let mut words = unquoted.flat_map(str::split_whitespace);
        words.any(|word| word == attribute)
    }

    pub fn text(&self) -> String {
        unescape(self.text)
    }
}

pub fn tags<'a>(html: &'a str, name: &'a str) -> impl Iterator<Item = Tag<'a>> {
    html.split('<').filter_map(move |piece| {
        let (attributes, text) = piece.strip_prefix(name)?.split_once('>')?;
        let is_named = attributes.is_empty() || attributes.starts_with(' ');
        is_named.then_some(Tag { attributes, text })
    })
}

/// The lines that a page offers as its `cloudctl` equivalents.
pub fn commands(html: &str) -> impl Iterator<Item = String> {
    let blocks = html.split("<div class=\"command\">").skip(1);
    blocks.filter_map(|block| {
        let (line, _) = block.split_once("</code>")?;
        let words: Vec<String> = tags(line, "span").map(|span| span.text()).collect();
        Some(words.join(" "))
    })
}

pub fn unescape(text: &str) -> String {
    let entities = [
        ("&#60;", "<"),
        ("&#62;", ">"),
        ("&#34;", "\""),
        ("&#39;", "'"),
        ("&#38;", "&"),
    ];
    let replace = |text: String, (entity, plain)| text.replace::<&str>(entity, plain);
    entities.into_iter().fold(text.to_owned(), replace)
}
