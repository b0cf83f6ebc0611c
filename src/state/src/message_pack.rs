//! MessagePack with field names: the encoding of records on disk and between nodes.
//!
//! `rmp_serde` decodes every type with a function that accepts any MessagePack value, and is
//! compiled again for each type: megabytes of code for hundreds of types. So [`Decoder`] walks
//! through structs, enums and collections, where only one kind of value is valid, and leaves the
//! values in them to `rmp_serde`. By the sizes of its symbols, the release program has 2.1 MiB less code that way.

use rmp::Marker;
use rmp_serde::decode::Error;
use serde::Serialize;
use serde::de::value::BorrowedStrDeserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Visitor};

/// Maximum nesting depth when decoding. Replicated values have only a few levels.
const DEPTH_MAX: usize = 64;

/// Returns the encoded value.
pub fn pack<T: Serialize>(value: &T) -> Vec<u8> {
    encode_after(&[], value)
}

/// Returns `prefix`, followed by the encoded value.
#[expect(clippy::expect_used, reason = "plain data written to memory has no way to fail")]
pub fn encode_after<T: Serialize>(prefix: &[u8], value: &T) -> Vec<u8> {
    let mut bytes = prefix.to_vec();
    rmp_serde::encode::write_named(&mut bytes, value).expect("a record is plain data, which always encodes");
    bytes
}

/// Decodes one value, and rejects trailing data. The error is a human-readable message.
pub fn decode_exact<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    let mut decoder = Decoder { rest: bytes, depth_left: DEPTH_MAX };
    let value = T::deserialize(&mut decoder).map_err(|error| error.to_string())?;
    match decoder.rest {
        [] => Ok(value),
        _ => Err("it goes on behind its end".to_owned()),
    }
}

struct Decoder<'de> {
    rest: &'de [u8],
    depth_left: usize,
}

/// The elements of an array, or the entries of a map.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: u32,
}

impl<'de> Decoder<'de> {
    fn peek(&self) -> Option<Marker> {
        self.rest.first().copied().map(Marker::from_u8)
    }

    fn string(&mut self) -> Result<&'de str, Error> {
        let length = rmp::decode::read_str_len(&mut self.rest)? as usize;
        let split = self.rest.split_at_checked(length);
        let (text, rest) = split.ok_or_else(|| Error::InvalidDataRead(std::io::ErrorKind::UnexpectedEof.into()))?;
        self.rest = rest;
        Ok(std::str::from_utf8(text)?)
    }

    fn array(&mut self) -> Result<Elements<'_, 'de>, Error> {
        let length = rmp::decode::read_array_len(&mut self.rest)?;
        self.enter(length)
    }

    fn map(&mut self) -> Result<Elements<'_, 'de>, Error> {
        let length = rmp::decode::read_map_len(&mut self.rest)?;
        self.enter(length)
    }

    fn enter(&mut self, left: u32) -> Result<Elements<'_, 'de>, Error> {
        self.depth_left = self.depth_left.checked_sub(1).ok_or(Error::DepthLimitExceeded)?;
        Ok(Elements { decoder: self, left })
    }

    /// Returns the library's decoder for the next value.
    fn library(&mut self) -> rmp_serde::Deserializer<rmp_serde::decode::ReadReader<&mut &'de [u8]>> {
        let mut library = rmp_serde::Deserializer::new(&mut self.rest);
        // The library rejects a value that reaches its limit, and does not expect a limit of zero.
        library.set_max_depth(self.depth_left + 1);
        library
    }
}

impl Elements<'_, '_> {
    /// Ends the array or map, all of which must have been read.
    fn leave(self) -> Result<(), Error> {
        self.decoder.depth_left += 1;
        match self.left {
            0 => Ok(()),
            left => Err(de::Error::custom(format_args!("{left} more elements than expected"))),
        }
    }
}

macro_rules! leave_to_library {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.library().$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    leave_to_library! {
        deserialize_any deserialize_ignored_any deserialize_unit deserialize_bool deserialize_char
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_i128 deserialize_f32
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_f64
        deserialize_str deserialize_string deserialize_bytes deserialize_byte_buf
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value, Error> {
        self.library().deserialize_unit_struct(name, visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_borrowed_str(self.string()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.peek() != Some(Marker::Null) {
            return visitor.visit_some(self);
        }
        self.rest = &self.rest[1..];
        visitor.visit_none()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut elements = self.array()?;
        let value = visitor.visit_seq(&mut elements)?;
        elements.leave().map(|()| value)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let mut entries = self.map()?;
        let value = visitor.visit_map(&mut entries)?;
        entries.leave().map(|()| value)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        // A unit variant is its name. Any other is a map from its name to its content.
        let has_content = self.peek() == Some(Marker::FixMap(1));
        self.rest = &self.rest[usize::from(has_content)..];
        let mut content = self.enter(has_content.into())?;
        let value = visitor.visit_enum(&mut content)?;
        content.leave().map(|()| value)
    }
}

impl<'de> Elements<'_, 'de> {
    /// Returns the decoder for the next element, if there is one.
    fn next(&mut self) -> Option<&mut Decoder<'de>> {
        self.left = self.left.checked_sub(1)?;
        Some(self.decoder)
    }

    fn variant_content(&mut self) -> Result<&mut Decoder<'de>, Error> {
        self.next().ok_or_else(|| de::Error::custom("a variant lacks its content"))
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        self.next().map(|decoder| seed.deserialize(decoder)).transpose()
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.decoder.rest.len().min(self.left as usize))
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.decoder)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Elements<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let name = BorrowedStrDeserializer::<Error>::new(self.decoder.string()?);
        Ok((seed.deserialize(name)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Elements<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.next().map_or(Ok(()), de::Deserialize::deserialize)
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.variant_content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.variant_content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.variant_content()?.deserialize_map(visitor)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::collections::BTreeMap;
    use std::net::IpAddr;

    use serde::Deserialize;
    use serde::de::IgnoredAny;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Shape {
        Unit,
        Newtype(Option<Box<Shape>>),
        Tuple(i8, String),
        Struct { addresses: Vec<IpAddr>, by_id: BTreeMap<u64, (bool, ())> },
    }

    fn shapes() -> Vec<Shape> {
        let structure = Shape::Struct {
            addresses: vec![[127, 0, 0, 1].into(), [1_u16; 8].into()],
            by_id: (0..20).map(|id| (1 << (3 * id), (id % 2 == 0, ()))).collect(),
        };
        let nested = Shape::Newtype(Some(Box::new(Shape::Newtype(None))));
        vec![Shape::Unit, nested, Shape::Tuple(-100, "ä".repeat(20)), structure]
    }

    #[test]
    fn every_shape_is_decoded_and_no_part_of_it() {
        let bytes = pack(&shapes());
        assert_eq!(decode_exact(&bytes), Ok(shapes()));
        for length in 0..bytes.len() {
            assert!(decode_exact::<Vec<Shape>>(&bytes[..length]).is_err(), "{length}");
        }
    }

    #[test]
    fn damaged_bytes_are_rejected_or_read_as_the_library_reads_them() {
        let bytes = pack(&shapes());
        for (at, byte) in (0..bytes.len()).flat_map(|at| (0..=u8::MAX).step_by(5).map(move |byte| (at, byte))) {
            let mut damaged = bytes.clone();
            damaged[at] = byte;
            if let Ok(ours) = decode_exact::<Vec<Shape>>(&damaged) {
                assert_eq!(rmp_serde::from_slice::<Vec<Shape>>(&damaged).unwrap(), ours, "{byte} at {at}");
            }
        }
    }

    #[test]
    fn a_field_of_a_later_version_is_skipped() {
        #[derive(Debug, PartialEq, Deserialize)]
        struct Older {
            known: u8,
        }
        #[derive(Serialize)]
        struct Later {
            added: Vec<Shape>,
            known: u8,
        }
        let (added, known) = (shapes(), 7);
        assert_eq!(decode_exact(&pack(&Later { added, known })), Ok(Older { known }));
    }

    #[test]
    fn deep_nesting_is_rejected() {
        let nested = |depth| (0..depth).fold(Shape::Unit, |inner, _| Shape::Newtype(Some(Box::new(inner))));
        for (depth, is_accepted) in [(DEPTH_MAX - 1, true), (DEPTH_MAX + 1, false)] {
            let bytes = pack(&nested(depth));
            assert_eq!(decode_exact::<Shape>(&bytes).is_ok(), is_accepted);
            assert_eq!(decode_exact::<IgnoredAny>(&bytes).is_ok(), is_accepted);
        }
    }
}
