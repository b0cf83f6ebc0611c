//! Takes the examples from a page of the manual.

/// The title and the code of each section or subsection of the page that has code and is not marked as untested.
pub(crate) fn tested_examples(page: &str) -> Vec<(&str, &str)> {
    let mut examples = Vec::new();
    for section in page.split("\n##").skip(1) {
        let (title, text) = section.split_once('\n').unwrap();
        if let Some(block) = text.split("```").nth(1)
            && !text.contains("**Not tested.**")
            && !text.contains("**Tried once")
        {
            let (_language, code) = block.split_once('\n').unwrap();
            examples.push((title.trim_start_matches(['#', ' ']), code));
        }
    }
    examples
}
