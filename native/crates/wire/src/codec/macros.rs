//! Generates the encoder and the decoder of a type from one field list, so that the two cannot
//! disagree. They have the form of the macros in `shoal_state::codec`, but no cluster level, and their
//! decoders also take block data from a frame's payload.

/// `field_struct!(Name, MIN { a, b })` encodes the fields in the listed order, in at least `MIN` bytes.
macro_rules! field_struct {
    ($name:ty, $bytes_min:expr $(, at most $count_max:expr)? => { $($field:ident),* $(,)? }) => {
        impl Field for $name {
            const BYTES_MIN: usize = $bytes_min;
            $(const COUNT_MAX: u32 = $count_max;)?

            fn put(&self, out: &mut Vec<u8>) {
                $( self.$field.put(out); )*
            }

            fn get(input: &mut Input<'_>, _: &'static str) -> Result<Self, CodecError> {
                Ok(Self { $( $field: Field::get(input, stringify!($field))? ),* })
            }
        }
    };
}

/// `field_enum!(Name { 1 => Unit, 2 => Fields { a, b }, 3 => One(x) })` encodes a byte with the tag, and
/// then the fields in the listed order. The tags are part of the wire format, and are never reused.
///
/// `, else KIND` makes an unknown tag an unknown message of that kind, instead of an invalid field.
macro_rules! field_enum {
    ($name:ty {
        $( $tag:tt => $variant:ident $({ $($field:ident),* })? $(( $inner:ident ))? ),* $(,)?
    } $(, else $kind:expr)?) => {
        impl Field for $name {
            const BYTES_MIN: usize = 1;

            fn put(&self, out: &mut Vec<u8>) {
                match self {
                    $( Self::$variant $({ $($field),* })? $(( $inner ))? => {
                        out.push($tag);
                        $( $( $field.put(out); )* )?
                        $( $inner.put(out); )?
                    } )*
                }
            }

            fn get(input: &mut Input<'_>, _field: &'static str) -> Result<Self, CodecError> {
                match input.meta.u8()? {
                    $( $tag => {
                        $( $( let $field = Field::get(input, stringify!($field))?; )* )?
                        $( let $inner = Field::get(input, stringify!($inner))?; )?
                        Ok(Self::$variant $({ $($field),* })? $(( $inner ))?)
                    } )*
                    number => Err(field_enum!(@unknown number, _field $(, $kind)?)),
                }
            }
        }
    };
    (@unknown $number:ident, $field:ident) => {
        invalid($field, $number)
    };
    (@unknown $number:ident, $field:ident, $kind:expr) => {
        CodecError::UnknownMessage { kind: $kind, number: $number }
    };
}

pub(super) use {field_enum, field_struct};
