//! The macro behind the table in `command.rs`. From one row per command it defines the `Command`
//! enum, its binary codec, its dispatcher and the descriptions from which documents are generated.

/// The description of one command, for generating documents.
pub struct CommandInfo {
    /// The tag that identifies the command in the log.
    pub tag: u16,
    /// The JSON name if the row overrides it, otherwise the name of the variant.
    pub name: &'static str,
    /// The lines of the command's doc comment.
    pub docs: &'static [&'static str],
}

/// A row is `TAG => Variant { field: Type, ... } => handler expression;`. The expression sees each
/// field by reference, and the state and the whole command under the two names that precede the rows.
///
/// `since LEVEL` may follow a tag or the name of a field, as in `codec_enum!`.
macro_rules! commands {
    (|$state:ident, $command:ident| $(
        $(#[doc = $doc:literal])+
        $(#[serde(rename = $json_name:literal)])?
        $tag:literal $(since $added:literal)? => $variant:ident { $(
            $(#[doc = $field_doc:literal])+
            $(#[ts($($optional:tt)*)] #[serde(default)])?
            $(#[serde(rename = $json_field:literal)])?
            $(#[serde(skip_serializing_if = $is_absent:literal)])?
            $field:ident $(since $since:literal)?: $type:ty,
        )* } => $handler:expr;
    )*) => {
        /// A change of the cluster state. In JSON, `type` holds the command's name in snake_case.
        #[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize, ts_rs::TS)]
        #[serde(tag = "type", rename_all = "snake_case", deny_unknown_fields)]
        pub enum Command { $(
            $(#[doc = $doc])+
            $(#[serde(rename = $json_name)])?
            $variant { $(
                $(#[doc = $field_doc])+
                $(#[ts($($optional)*)] #[serde(default)])?
                $(#[serde(rename = $json_field)])?
                $(#[serde(skip_serializing_if = $is_absent)])?
                $field: $type,
            )* },
        )* }

        $crate::codec::codec_enum!(Command: u16 {
            $( $tag $(since $added)? => $variant { $($field $(since $since)?),* } ),*
        });

        impl Command {
            /// Returns the name of the variant, such as `CreateVolume`.
            pub const fn name(&self) -> &'static str {
                match self { $( Self::$variant { .. } => stringify!($variant), )* }
            }

            /// Runs the command's handler.
            #[allow(unused_variables, reason = "some handlers take the whole command")]
            pub(crate) fn dispatch(
                &self,
                $state: &mut $crate::ClusterState,
            ) -> $crate::Outcome {
                let $command = self;
                match self { $( Self::$variant { $($field),* } => $handler, )* }
            }
        }

        /// All commands, in the order of their tags.
        pub const COMMANDS: &[$crate::CommandInfo] = &[ $( $crate::CommandInfo {
            tag: $tag,
            name: [$($json_name,)? stringify!($variant)][0],
            docs: &[$($doc),+],
        } ),* ];
    };
}

pub(crate) use commands;
