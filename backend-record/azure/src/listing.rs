//! The response to List Blobs. The names of records need no escaping, so others are left as they are.

/// The names in a page, and the marker of the next page. `None` if `xml` is not a whole list, since a migration would
/// skip the holders that it lacks.
pub(crate) fn page(xml: &str) -> Option<(Vec<&str>, Option<String>)> {
    let (list, _) = xml.split_once("<EnumerationResults")?.1.split_once("</EnumerationResults>")?;
    let (blobs, end) = list.split_once("<NextMarker")?;
    let names = blobs.split("<Name>").skip(1).filter_map(text).collect();
    let marker = end.strip_prefix('>').and_then(text).filter(|marker| !marker.is_empty());
    Some((names, marker.map(unescaped)))
}

/// What precedes the next tag.
fn text(rest: &str) -> Option<&str> {
    Some(rest.split_once('<')?.0)
}

fn unescaped(text: &str) -> String {
    let entities = [("&lt;", "<"), ("&gt;", ">"), ("&quot;", "\""), ("&apos;", "'"), ("&amp;", "&")];
    entities.into_iter().fold(text.to_owned(), |text, (entity, character)| text.replace(entity, character))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_list_with_a_next_marker_is_whole() {
        let list = |end: &str| {
            format!(
                "\u{feff}<?xml version=\"1.0\"?><EnumerationResults ContainerName=\"c\"><Marker>m</Marker><Blobs>\
                 <Blob><Name>a</Name></Blob><Blob><Name>b</Name></Blob></Blobs>{end}"
            )
        };
        for last in ["<NextMarker />", "<NextMarker/>", "<NextMarker></NextMarker>"] {
            assert_eq!(page(&list(&format!("{last}</EnumerationResults>"))), Some((vec!["a", "b"], None)));
        }
        let more = list("<NextMarker>2!a&amp;lt;</NextMarker></EnumerationResults>");
        assert_eq!(page(&more), Some((vec!["a", "b"], Some("2!a&lt;".to_owned()))));
        for broken in [list("</EnumerationResults>"), list("<NextMarker />"), "<html></html>".to_owned()] {
            assert_eq!(page(&broken), None, "{broken}");
        }
    }
}
