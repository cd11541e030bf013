//! Runs the engine's own command to build an image, so that its cache, logins and `.dockerignore` apply as usual.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::process::Stdio;

use anyhow::{Context, ensure};
use quorate_host::subprocess::find_program;
use quorate_import::{BuildNetwork, BuildRecipe, Dockerfile, MIN_HIDDEN_CHARS};
use quorate_model::spec::SecretValues;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, BufReader};
use tokio::process::Command;

use super::build_arguments::may_pass_as_variable;
use super::build_cache::BuildCacheWatch;
use super::build_limits::{limit_group, limit_steps};
use super::scratch::DeployScratch;
use crate::output_format::print_note;

const MAX_LINE_BYTES: u64 = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum BuilderKind {
    BuildKit,
    /// What Docker's command uses without the plugin buildx.
    Classic,
    Podman,
}

pub(super) struct ImageBuilder {
    program: &'static str,
    kind: BuilderKind,
}

impl ImageBuilder {
    pub(super) async fn find() -> anyhow::Result<Self> {
        let program = ["docker", "podman"].into_iter().find(|name| find_program(name).is_some());
        let program = program.context("this host has neither the command docker nor podman")?;
        let mut builder = Self { program, kind: BuilderKind::Classic };
        // `docker` may be a script that runs Podman, or may talk to Podman's socket, which has no BuildKit.
        if builder.ask(&["version"]).await?.contains("Podman") {
            if !builder.ask(&["--version"]).await?.starts_with("Docker") {
                builder.kind = BuilderKind::Podman;
            }
        } else if builder.ask(&["buildx", "version"]).await.is_ok() {
            builder.kind = BuilderKind::BuildKit;
        }
        Ok(builder)
    }

    fn begin_command(&self) -> Command {
        let mut command = Command::new(self.program);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        command
    }

    async fn ask(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.begin_command().args(arguments).output().await?;
        ensure!(
            output.status.success(),
            "{}: {}",
            self.program,
            String::from_utf8_lossy(&output.stderr).trim()
        );
        Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
    }

    /// Returns the digits of an image's ID.
    pub(super) async fn find_id(&self, image: &str) -> anyhow::Result<String> {
        let id = self.ask(&["image", "inspect", "--format={{.Id}}", image]).await?;
        Ok(id.trim_start_matches("sha256:").to_owned())
    }

    /// The repositories with an image that was built or loaded on this host.
    pub(super) async fn list_local_images(&self) -> anyhow::Result<BTreeSet<String>> {
        let listed = self.ask(&["images", "--digests", "--format={{.Digest}}={{.Repository}}"]).await?;
        let images = listed.lines().filter_map(|line| line.split_once('='));
        let local = images.filter(|(digest, name)| !digest.contains(':') || name.starts_with("localhost/"));
        Ok(local.map(|(_, name)| name.to_owned()).collect())
    }

    pub(super) async fn add_tag(&self, image: &str, tag: &str) -> anyhow::Result<()> {
        self.ask(&["tag", image, tag]).await.map(drop)
    }

    /// The layers below the image stay, since they are the classic builder's cache.
    pub(super) async fn remove_tag(&self, tag: &str) {
        let _ = self.ask(&["rmi", "--no-prune", tag]).await;
    }

    fn list_limits(&self) -> Vec<String> {
        let limits = match self.kind {
            BuilderKind::BuildKit => limit_group(),
            BuilderKind::Podman if !rustix::process::geteuid().is_root() => {
                Err(io::Error::other("Podman runs without root"))
            }
            BuilderKind::Classic | BuilderKind::Podman => limit_steps(),
        };
        limits.unwrap_or_else(|error| {
            print_note(&format!("note: the build has no limits, and may slow the services down: {error}"));
            Vec::new()
        })
    }

    /// Builds a recipe whose paths are those of this host, and shows the builder's output.
    pub(super) async fn build(
        &self,
        recipe: &BuildRecipe,
        secret_values: &SecretValues,
        tag: &str,
        is_trusted: bool,
    ) -> anyhow::Result<()> {
        // Podman passes such a file through the C preprocessor, which includes files of the host.
        let is_preprocessed = matches!(&recipe.dockerfile, Dockerfile::Path(path) if path.ends_with(".in"));
        ensure!(
            is_trusted || !is_preprocessed,
            "a restricted build may not use a Dockerfile whose name ends in .in"
        );
        ensure!(
            recipe.secrets.is_empty() || self.kind != BuilderKind::Classic,
            "its secrets need BuildKit, which the package docker-buildx provides"
        );
        let scratch = DeployScratch::create()?;
        let mut command = self.begin_command();
        command.args(["build", "--tag", tag]).args(self.list_limits());
        match self.kind {
            // An attestation holds the time, so it would give an unchanged image a new ID.
            BuilderKind::BuildKit => command
                .args(["--progress=plain", "--load"])
                .envs([("DOCKER_BUILDKIT", "1"), ("BUILDX_NO_DEFAULT_ATTESTATIONS", "1")]),
            BuilderKind::Classic => command.arg("--force-rm").env("DOCKER_BUILDKIT", "0"),
            // Podman's own format has no HEALTHCHECK.
            BuilderKind::Podman => command.args(["--layers", "--format=docker"]),
        };
        match &recipe.dockerfile {
            Dockerfile::Path(path) => command.arg("--file").arg(path),
            Dockerfile::Inline(text) => {
                let path = scratch.path.join("Dockerfile");
                fs::write(&path, text)?;
                command.arg("--file").arg(path)
            }
        };
        for (number, (id, content)) in recipe.secrets.iter().enumerate() {
            let path = scratch.path.join(format!("secret-{number}"));
            fs::write(&path, content)?;
            command.arg(format!("--secret=id={id},src={}", path.display()));
        }
        for (name, value) in &recipe.args {
            if may_pass_as_variable(name, is_trusted) {
                command.arg(format!("--build-arg={name}")).env(name, value);
            } else {
                command.arg(format!("--build-arg={name}={value}"));
            }
        }
        // Otherwise buildx runs Git in the context, and a `.git/config` there can name programs.
        command.envs([("BUILDX_GIT_INFO", "0"), ("BUILDX_GIT_LABELS", "0"), ("BUILDX_GIT_CHECK_DIRTY", "0")]);
        command.args(recipe.labels.iter().map(|(name, value)| format!("--label={name}={value}")));
        command.args(recipe.target.iter().map(|target| format!("--target={target}")));
        command.args(match recipe.network {
            BuildNetwork::Default => None,
            BuildNetwork::Isolated => Some("--network=none"),
            BuildNetwork::Host => Some("--network=host"),
        });
        command.args(recipe.no_cache.then_some("--no-cache")).args(recipe.pull.then_some("--pull"));
        let cache = BuildCacheWatch::begin(self.program, self.kind == BuilderKind::BuildKit).await;
        let mut child = command.arg(&recipe.context).spawn()?;
        futures::future::join(
            show_output(child.stdout.take(), secret_values, &cache),
            show_output(child.stderr.take(), secret_values, &cache),
        )
        .await;
        let status = child.wait().await?;
        cache.finish(tag, status.success()).await;
        ensure!(status.success(), "{} ended with {status}", self.program);
        Ok(())
    }
}

/// Both streams go to stderr, because stdout may be JSON.
async fn show_output(
    stream: Option<impl AsyncRead + Unpin>,
    secret_values: &SecretValues,
    cache: &BuildCacheWatch,
) {
    let Some(mut reader) = stream.map(BufReader::new) else { return };
    let mut line = Vec::new();
    while (&mut reader).take(MAX_LINE_BYTES).read_until(b'\n', &mut line).await.is_ok_and(|count| count > 0) {
        let mut shown = strip_styles(&String::from_utf8_lossy(&line));
        secret_values.hide_in(&mut shown, MIN_HIDDEN_CHARS);
        print_note(&shown);
        cache.read_output(&String::from_utf8_lossy(&line));
        line.clear();
    }
}

/// Keeps the last state of a progress line, without the colours that the classic builder gives to errors.
fn strip_styles(line: &str) -> String {
    let mut parts = line.trim_end().rsplit('\r').next().unwrap_or_default().split("\x1b[");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, part| {
        text + part.split_once(|c: char| c.is_ascii_alphabetic()).map_or("", |(_, rest)| rest)
    })
}
