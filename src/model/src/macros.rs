//! Macros for string newtypes and for enums that list their variants.

/// Implements `as_str` and `Display` for a string newtype. Given an error type, also implements
/// `TryFrom<String>` through `new`, so that deserialized values are validated.
macro_rules! text_type {
    ($name:ident) => {
        impl $name {
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }
    };
    ($name:ident, $error:ident) => {
        text_type!($name);

        impl TryFrom<String> for $name {
            type Error = $error;

            fn try_from(text: String) -> Result<Self, $error> {
                Self::new(&text)
            }
        }
    };
}

/// Defines an enum with a constant `ALL` that lists its variants in order.
#[macro_export]
macro_rules! listed_enum {
    (
        $(#[$about:meta])*
        $visible:vis enum $type:ident {
            $($(#[$about_value:meta])* $value:ident $(= $number:literal)?,)+
        }
    ) => {
        $(#[$about])*
        $visible enum $type {
            $($(#[$about_value])* $value $(= $number)?,)+
        }

        impl $type {
            #[allow(dead_code, reason = "not every list is needed")]
            $visible const ALL: [Self; [$(Self::$value),+].len()] = [$(Self::$value),+];
        }
    };
}

/// Like `listed_enum!`, and also defines a function that returns each variant's name.
#[macro_export]
macro_rules! named_enum {
    (
        $(#[$about:meta])*
        $visible:vis enum $type:ident {
            $($(#[$about_value:meta])* $value:ident = $text:expr,)+
        }

        $(#[$about_name:meta])*
        $name_visible:vis fn $name:ident;
    ) => {
        $crate::macros::listed_enum! {
            $(#[$about])*
            $visible enum $type {
                $($(#[$about_value])* $value,)+
            }
        }

        impl $type {
            $(#[$about_name])*
            $name_visible fn $name(self) -> &'static str {
                match self {
                    $(Self::$value => $text,)+
                }
            }
        }
    };
}

pub use listed_enum;
pub use named_enum;
