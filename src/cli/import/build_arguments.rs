//! Chooses how an argument reaches the builder. Every account can read a command line, and Docker's only other way is its
//! environment, where a name such as `LD_PRELOAD` would steer the builder itself.

const STEERING_NAMES: &str =
    "ENV GODEBUG GOGC GOMAXPROCS GOMEMLIMIT HOME IFS PATH PS4 PWD SHELL SHELLOPTS TMPDIR USER";
const STEERING_PREFIXES: &str = "AWS_ BASH BUILDAH BUILDKIT_ BUILDX_ CLOUDSDK_ CONTAINER DBUS_ DOCKER_ GCONV_ GIT_ GLIBC_ LD_ \
                                 OTEL_ PODMAN PYTHONHOME PYTHONPATH PYTHONUSERBASE REGISTR SSH_ SSL_ STORAGE_ XDG_ _";
const HARMLESS_PREFIXES: &str = "APP_ DATABASE_ DB_ NEXT_PUBLIC_ REACT_APP_ REDIS_ SECRET_ VITE_";
const HARMLESS_ENDINGS: &str = "DSN KEY PASSWORD SECRET TOKEN";

/// No list of steering names is complete, so a deployer who is not trusted gets only names that are known to be harmless.
pub(super) fn may_pass_as_variable(name: &str, is_trusted: bool) -> bool {
    let name = name.to_ascii_uppercase();
    let has_prefix = |list: &str| list.split(' ').any(|prefix| name.starts_with(prefix));
    let is_harmless =
        has_prefix(HARMLESS_PREFIXES) || HARMLESS_ENDINGS.split(' ').any(|ending| name.ends_with(ending));
    let is_steering = has_prefix(STEERING_PREFIXES)
        || name.ends_with("_PROXY")
        || STEERING_NAMES.split(' ').any(|known| known == name);
    name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && (is_harmless || (is_trusted && !is_steering))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_argument_is_hidden_unless_it_could_steer_the_builder() {
        for (name, expected) in [
            ("NPM_TOKEN", [true, true]),
            ("DATABASE_URL", [true, true]),
            ("LICENCE", [true, false]),
            ("LD_PRELOAD", [false, false]),
            ("https_proxy", [false, false]),
            ("PATH=_KEY", [false, false]),
        ] {
            assert_eq!(
                [true, false].map(|is_trusted| may_pass_as_variable(name, is_trusted)),
                expected,
                "{name}"
            );
        }
    }
}
