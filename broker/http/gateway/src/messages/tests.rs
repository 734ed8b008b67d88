//! Checks the hand-written messages against `spec/tidemark.proto`.

use std::fmt::Debug;

use protox::prost_reflect::{
    DescriptorPool, DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value,
};

use super::*;

/// A value that is not the default, and that needs all of its type's width.
fn sample(field: &FieldDescriptor) -> Value {
    if field.is_map() {
        return Value::Map([(MapKey::String("k".into()), Value::String("v".into()))].into());
    }
    let one = match field.kind() {
        Kind::Bool => Value::Bool(true),
        Kind::Uint32 => Value::U32(u32::MAX),
        Kind::Uint64 => Value::U64(u64::MAX),
        Kind::Int64 => Value::I64(i64::MIN),
        Kind::String => Value::String("text".into()),
        Kind::Bytes => Value::Bytes(Bytes::from_static(b"\xff")),
        Kind::Message(inner) => {
            let mut message = DynamicMessage::new(inner.clone());
            inner.fields().for_each(|field| message.set_field(&field, sample(&field)));
            Value::Message(message)
        }
        other => panic!("add a sample of {other:?}"),
    };
    if field.is_list() { Value::List(vec![one.clone(), one]) } else { one }
}

fn check<M: Message + Default + Debug>(descriptor: &MessageDescriptor) {
    let empty = format!("{:?}", M::default());
    assert_eq!(empty.matches(": ").count(), descriptor.fields().len(), "{empty}");
    for field in descriptor.fields() {
        let mut message = DynamicMessage::new(descriptor.clone());
        message.set_field(&field, sample(&field));
        let ours = M::decode(&message.encode_to_vec()[..]).unwrap();
        assert_eq!(ours.encode_to_vec(), message.encode_to_vec(), "{}", field.full_name());
        let shown = format!("{ours:?}");
        let same = empty.bytes().zip(shown.bytes()).take_while(|(a, b)| a == b).count();
        let (before, _) = empty[..same].rsplit_once(": ").unwrap();
        assert!(before.ends_with(&format!(" {}", field.name())), "{}: {shown}", field.full_name());
    }
}

#[test]
fn the_messages_are_those_of_the_proto_file() {
    macro_rules! check {
        ($descriptor:expr; $($name:ident)+) => {
            match $descriptor.name() {
                $(stringify!($name) => check::<$name>($descriptor),)+
                other => assert!($descriptor.is_map_entry(), "{other} has no type"),
            }
        };
    }
    let pool = DescriptorPool::from_file_descriptor_set(crate::grpc::descriptors()).unwrap();
    assert!(pool.all_messages().len() > 20);
    for descriptor in pool.all_messages() {
        check!(&descriptor;
            Empty Name Record Header ProduceRequest ProduceResponse RecordResult FetchRequest RecordList
            SubscribeRequest ConsumeRequest Event Partitions TopicPartition CommitRequest TopicList Topic
            Partition CreateTopicRequest AlterTopicRequest GroupList Group Member GroupOffset
            SeekGroupRequest ReceiveRequest JobList DeletedJobs Job AcknowledgeRequest
        );
    }
}
