//! The messages of a repair, against their golden files.

use prost::Message;

use crate::{RecordsRequest, RecordsResponse};

/// Decodes a golden file, and lists the fields, which are private to other modules.
fn fields<T: Message + Default + std::fmt::Debug>(golden: &[u8]) -> String {
    let message = T::decode(golden).unwrap();
    assert_eq!(message.encode_to_vec(), golden);
    format!("{message:?}")
}

#[test]
fn a_request_for_records_is_the_golden_bytes() {
    let golden = include_bytes!("../../../../tests/data/formats/repair-request.bin");
    assert_eq!(
        fields::<RecordsRequest>(golden),
        "RecordsRequest { value_ids: [1, 300], items: Some(ItemsRequest { \
         from: Cursor { sequence: 5, read_from: 4 }, end_sequence: 6, end_index: 7, cutoff: 3 }) }"
    );
}

#[test]
fn a_response_with_records_is_the_golden_bytes() {
    let golden = include_bytes!("../../../../tests/data/formats/repair-response.bin");
    assert_eq!(
        fields::<RecordsResponse>(golden),
        "RecordsResponse { values: [b\"value\", b\"\"], crc: 2, next_index: 9, \
         items: Some(ItemsResponse { items: [EncodedItem { sequence: 5, bytes: b\"item\" }], \
         next: Cursor { sequence: 6, read_from: 4 } }) }"
    );
}
