//! The macros that define the reasons of the waiting report together with their sentences.

/// Defines enums whose `Display` is a sentence for operators. A row is a variant, with a name for each of its values, and
/// then the arguments of `write!`. Between them, `where` names the acts that the sentence advises, or its parts that do.
macro_rules! worded {
    ($(
        $(#[$attribute:meta])*
        pub enum $name:ident {$(
            $variant:ident $(($($item:ident: $item_type:ty),*))? $({ $($field:ident: $field_type:ty),* })?
                $(where $($act:ident = $value:expr),+)?
                => $sentence:literal $(, $argument:expr)*;
        )*}
    )*) => {$(
        #[derive(Debug, Clone, PartialEq, Eq)]
        $(#[$attribute])*
        pub enum $name {
            $($variant $(($($item_type),*))? $({ $($field: $field_type),* })?,)*
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self {
                    $(Self::$variant $(($($item),*))? $({ $($field),* })? => {
                        $($(let $act = $value; let _ = &$act;)+)?
                        write!(f, $sentence $(, $argument)*)
                    })*
                }
            }
        }

        impl crate::Advises for $name {
            fn list_acts(&self) -> Vec<crate::Act> {
                match self {
                    $(Self::$variant $(($($item),*))? $({ $($field),* })? => {
                        $($(let _ = $item;)*)? $($(let _ = $field;)*)?
                        let parts: &[Vec<crate::Act>] = &[$($($value.list_acts()),+)?];
                        parts.concat()
                    })*
                }
            }
        }
    )*};
}

/// Lets these enums travel between nodes as their sentences, which every release can show. Their variants may therefore
/// be added and changed freely. Each value arrives as `WordedByLeader`, so only the leader can decide on one.
macro_rules! sent_as_sentence {
    ($($name:ident),*) => {$(
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.to_string())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <String as serde::Deserialize<'de>>::deserialize(deserializer).map(Self::WordedByLeader)
            }
        }
    )*};
}

pub(super) use {sent_as_sentence, worded};
