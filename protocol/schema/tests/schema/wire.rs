//! Prefixes, headers and GUIDs.

use tidemark_schema::wire::{self, SchemaId};

#[test]
fn the_header_decides_before_the_prefix() {
    let (framed, guid) = (wire::frame(258, b"ab"), [&[1][..], &[7; 16], &[2, 4]].concat());
    assert_eq!(framed, b"\0\0\0\x01\x02ab");
    assert_eq!(wire::split(&framed, None), Some((SchemaId::Id(258), &b"ab"[..])));
    assert_eq!(wire::split(&guid, None), Some((SchemaId::Guid([7; 16]), &[2, 4][..])));
    assert_eq!(wire::split(&framed, Some(&guid)), Some((SchemaId::Guid([7; 16]), &framed[..])));
    assert_eq!(wire::header_indexes(&guid), [2, 4]);
    for malformed in [&[][..], &framed[..4], &guid[..16], b"{\"a\":1}"] {
        assert_eq!(wire::split(malformed, None), None);
        assert_eq!(wire::split(&framed, Some(malformed)), None);
    }
}

#[test]
fn a_guid_is_the_md5_of_text_references_and_extras() {
    // The digest of "abc" in RFC 1321.
    let (guid, text) = (wire::guid("abc", [], &[]), "90015098-3cd2-4fb0-d696-3f7d28e17f72");
    assert_eq!(wire::format_guid(&guid), text);
    assert_eq!(wire::parse_guid(text), Some(guid));
    assert_eq!(wire::parse_guid(&text.replacen('9', "+", 1)), None);
    assert_eq!(wire::guid("a", [("b", "c", 2)], &["d"]), wire::guid("abc\0\0\0\x02d", [], &[]));
}
