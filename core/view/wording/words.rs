//! The words that name states in rows. JSON has them as plain text.
//!
//! Nodes of other releases, and recorded histories, may use words that are not listed here. Such a word is kept and
//! shown as it is, which is better than a stand-in.

macro_rules! words {
    ($(#[$doc:meta])* $name:ident { $($variant:ident = $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq)]
        pub enum $name {
            $($variant,)*
            /// A word that this release does not know.
            Other(String),
        }

        impl $name {
            pub fn as_str(&self) -> &str {
                match self {
                    $(Self::$variant => $text,)*
                    Self::Other(text) => text,
                }
            }
        }

        impl From<&str> for $name {
            fn from(text: &str) -> Self {
                match text {
                    $($text => Self::$variant,)*
                    _ => Self::Other(text.to_owned()),
                }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.pad(self.as_str())
            }
        }

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(self.as_str())
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                Ok(<String as serde::Deserialize>::deserialize(deserializer)?.as_str().into())
            }
        }
    };
}
pub(crate) use words;

words! {
    /// As [`quorate_model::evidence::Evidence::kind`].
    EvidenceKind {
        StopAcknowledged = "stop_acknowledged", Fenced = "fenced", Rebooted = "rebooted", Silence = "silence",
        Attested = "attested",
    }
}

words! {
    /// The state of a cluster, a service or a job.
    VerdictWord {
        Healthy = "healthy", Degraded = "degraded", Down = "down", Stuck = "stuck", Moving = "moving",
        // Of a cluster, as the viewing node sees it.
        NoCluster = "no cluster", Left = "left", NoQuorum = "no quorum", Electing = "electing",
        Checking = "checking", Unanswered = "unanswered", CannotWrite = "cannot write",
        // Of a service or a job.
        Waiting = "waiting", Deleting = "deleting", Failed = "failed", Finished = "finished",
        // It runs, or will run, on data other than its newest.
        Displaced = "displaced",
        // It has fewer recent standby copies than it asks for.
        Exposed = "exposed",
        // Of a service.
        Starting = "starting", RollingOut = "rolling out", Reduced = "reduced", Stopped = "stopped", Held = "held",
        Misplaced = "misplaced", Unhealthy = "unhealthy", Unconfirmed = "unconfirmed", Unknown = "unknown",
        Switching = "switching", NoWrites = "no writes", NoPrimary = "no primary", Maintenance = "maintenance",
        // Of a job.
        Running = "running", Scheduled = "scheduled", Idle = "idle", Paused = "paused", Blocked = "blocked",
        Late = "late", Overdue = "overdue", Ahead = "ahead",
    }
}

#[cfg(test)]
mod tests {
    use super::VerdictWord;

    #[test]
    fn a_word_is_plain_text_in_json_and_an_unknown_one_is_kept() {
        let json = r#"["rolling out","hibernating"]"#;
        let words: Vec<VerdictWord> = serde_json::from_str(json).unwrap();
        assert_eq!(words, [VerdictWord::RollingOut, VerdictWord::Other("hibernating".to_owned())]);
        assert_eq!(serde_json::to_string(&words).unwrap(), json);
    }
}
