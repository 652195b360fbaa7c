// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! Builds a sample of any type through its `Deserialize`, so that no variant or field
//! can be forgotten.
//!
//! A plan names the variants to take, such as `Op::Write WriteAt::End`; every other enum
//! takes its first.  Options are present, collections have one element, and each integer
//! is distinct and too large for the next smaller type.

use serde::de::value::{BytesDeserializer, Error, U32Deserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, Error as _, Visitor};
use std::any::type_name;

/// A variant of an enum that the sample contains.
pub struct Variant {
    /// Distinguishes enums of the same name, and instances of a generic one.
    pub rust_type: &'static str,
    /// The variant's name in a plan.
    pub name: String,
    pub is_taken: bool,
}

#[derive(Default)]
pub struct Trace {
    plan: Vec<String>,
    counter: u8,
    /// Names of the fields and variants, in the order of their bytes.  Without it, swapping
    /// two fields of one type would go unnoticed.
    pub layout: String,
    pub variants: Vec<Variant>,
}

pub fn sample<T: DeserializeOwned>(plan: &str) -> Result<(T, Trace), Error> {
    let mut trace = Trace {
        plan: plan.split(' ').map(String::from).collect(),
        ..Trace::default()
    };
    Ok((T::deserialize(&mut trace)?, trace))
}

impl Trace {
    fn next(&mut self) -> u8 {
        self.counter = self.counter % 127 + 1;
        self.counter
    }

    fn fields<'de, V: Visitor<'de>>(
        &mut self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.layout.push('{');
        let value = visitor.visit_seq(Elements::new(self, names.len(), names));
        self.layout.push('}');
        value
    }
}

macro_rules! integers {
    ($($deserialize:ident $visit:ident $int:ty, $base:expr;)*) => {$(
        fn $deserialize<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit($base + <$int>::from(self.next()))
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Trace {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom(format!("{}: no sample", type_name::<V>())))
    }

    serde::forward_to_deserialize_any! { i8 i16 f32 f64 char identifier ignored_any }

    integers! {
        deserialize_u8 visit_u8 u8, 1 << 7;
        deserialize_u16 visit_u16 u16, 1 << 8;
        deserialize_u32 visit_u32 u32, 1 << 16;
        deserialize_u64 visit_u64 u64, 1 << 32;
        deserialize_i32 visit_i32 i32, -(1 << 16);
        deserialize_i64 visit_i64 i64, -(1 << 32);
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.next() % 2 == 1)
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(format!("s{}", self.next()))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_byte_buf(visitor)
    }

    /// postcard encodes a byte buffer like a sequence of u8, so both get the same sample.
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_byte_buf(vec![(1 << 7) + self.next()])
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.layout.push('?');
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        // A path that is text must be encoded like a string.
        if name == "CtlPath" {
            let text = format!("s{}", self.next());
            return visitor.visit_newtype_struct(BytesDeserializer::new(text.as_bytes()));
        }
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements::new(self, len, &[]))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Elements::new(self, 1, &[]))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(fields, visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let names: Vec<String> = variants.iter().map(|v| format!("{name}::{v}")).collect();
        let position = |step| names.iter().position(|name| name == step);
        let index = self.plan.iter().rev().find_map(position).unwrap_or(0);
        self.layout += &format!(":{}", variants[index]);
        for (i, name) in names.into_iter().enumerate() {
            self.variants.push(Variant {
                rust_type: type_name::<V::Value>(),
                name,
                is_taken: i == index,
            });
        }
        visitor.visit_enum(Taken(self, index as u32))
    }
}

struct Elements<'t> {
    trace: &'t mut Trace,
    indexes: std::ops::Range<usize>,
    /// Empty unless they are the fields of a struct.
    names: &'static [&'static str],
}

impl<'t> Elements<'t> {
    fn new(trace: &'t mut Trace, len: usize, names: &'static [&'static str]) -> Elements<'t> {
        Elements {
            trace,
            indexes: 0..len,
            names,
        }
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        let Some(index) = self.indexes.next() else {
            return Ok(None);
        };
        if let Some(name) = self.names.get(index) {
            self.trace.layout += if index > 0 { " " } else { "" };
            self.trace.layout += name;
        }
        // openraft refuses a membership whose voter is not among its nodes.
        if self.names == ["configs", "nodes"] && index == 1 {
            self.trace.counter -= 1;
        }
        seed.deserialize(&mut *self.trace).map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.trace)
    }
}

/// The variant with this index.
struct Taken<'t>(&'t mut Trace, u32);

impl<'de> de::EnumAccess<'de> for Taken<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        Ok((seed.deserialize(U32Deserializer::new(self.1))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Taken<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self.0, len, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.fields(fields, visitor)
    }
}
