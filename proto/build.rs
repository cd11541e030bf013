//! Compiles the `.proto` files of this folder with a compiler written in Rust, so that building needs no protoc, and
//! turns their options into the tables of `calls.rs`.

use std::error::Error;
use std::path::PathBuf;

use protox::prost::Message;
use protox::prost_reflect::{DescriptorPool, MethodDescriptor};

/// The command line prints these messages as REST returns them.
const PRINTED_MESSAGES: &str = "Listing ServiceEndpoint AbsentEndpoint ConfigVersion ArtifactVersion ArtifactCopies \
                                ArtifactCopy PublishArtifactResponse MemberRow OwnMember KeyRow";
/// The command line prints these messages, and the cockpit reads them back.
const READ_MESSAGES: [&str; 2] = ["PlanMeaning", "PlanStep"];

fn main() -> Result<(), Box<dyn Error>> {
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    let mut files: Vec<PathBuf> = std::fs::read_dir(".")?
        .map(|entry| entry.map(|entry| entry.file_name().into()))
        .collect::<Result<_, _>>()?;
    files.retain(|path| path.extension().is_some_and(|extension| extension == "proto"));
    files.sort();
    // The folder itself, so that a new file is noticed.
    println!("cargo:rerun-if-changed=.");
    files.iter().for_each(|file| println!("cargo:rerun-if-changed={}", file.display()));
    let mut compiler = protox::Compiler::new(["."])?;
    compiler.include_source_info(true).include_imports(true).open_files(&files)?;
    std::fs::write(out.join("calls.rs"), generate_tables(&compiler.descriptor_pool())?)?;

    let mut descriptors = compiler.file_descriptor_set();
    // Every node keeps the descriptors in memory, and Google's comments are most of their size.
    descriptors
        .file
        .iter_mut()
        .filter(|file| file.package() == "google.protobuf")
        .for_each(|file| file.source_code_info = None);
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let builder =
        PRINTED_MESSAGES.split(' ').fold(tonic_prost_build::configure().bytes("."), |builder, name| {
            builder.message_attribute(format!(".quorate.v1.{name}"), "#[derive(serde::Serialize)]")
        });
    let builder = READ_MESSAGES.into_iter().fold(builder, |builder, name| {
        builder.message_attribute(
            format!(".quorate.v1.{name}"),
            "#[derive(serde::Serialize, serde::Deserialize)]",
        )
    });
    Ok(builder.compile_fds(descriptors)?)
}

fn generate_tables(pool: &DescriptorPool) -> Result<String, String> {
    let mut calls = String::new();
    let mut changes = String::new();
    let mut fields = String::new();
    let mut handlers = String::new();
    for service in pool.services().filter(|service| service.package_name() == "quorate.v1") {
        let mut service_handlers = String::new();
        for method in service.methods() {
            let (row, variant) = describe_call(&method).ok_or_else(|| {
                format!(
                    "{} needs `option (call)` with an act, and with either rest or no_rest",
                    method.full_name()
                )
            })?;
            calls += &row;
            if !variant.is_empty() {
                changes += &format!("({variant}, \"{}/{}\"),\n", service.name(), method.name());
                let function = to_snake_case(method.name());
                service_handlers += &format!("({function}, {}, {variant}),\n", method.input().name());
            }
        }
        if !service_handlers.is_empty() {
            handlers += &format!(
                "({}, $($submit:tt)*) => {{ $crate::handlers_of_changes! {{ [{service_handlers}] $($submit)* }} }};\n",
                service.name()
            );
        }
    }
    let option = pool.get_extension_by_name("quorate.v1.rest_field").ok_or("rest_field is not defined")?;
    for message in pool.all_messages() {
        for field in message.fields().filter(|field| field.options().has_extension(&option)) {
            let number = field.options().get_extension(&option).as_enum_number().unwrap_or_default();
            fields += &format!("({:?}, {number}),\n", field.full_name());
        }
    }
    Ok(format!(
        "tables! {{ calls: [{calls}], changes: [{changes}], fields: [{fields}] }}
        /// Defines the server's handlers for all calls of a service that are a `Change`: see [`handlers_of_changes`].
        #[macro_export]
        macro_rules! change_handlers {{ {handlers} }}"
    ))
}

fn to_snake_case(name: &str) -> String {
    let words = name.chars().enumerate().flat_map(|(at, letter)| {
        (at > 0 && letter.is_ascii_uppercase())
            .then_some('_')
            .into_iter()
            .chain([letter.to_ascii_lowercase()])
    });
    words.collect()
}

/// Returns the call's row, and the name of its variant of `Change`. The name is empty if the call is no change.
fn describe_call(method: &MethodDescriptor) -> Option<(String, String)> {
    let options = method.options();
    let rules = options.get_extension(&method.parent_pool().get_extension_by_name("quorate.v1.call")?);
    let field = |name| rules.as_message()?.get_field_by_name(name);
    let text = |name| field(name)?.as_str().map(str::to_owned);
    let name = format!("{}/{}", method.parent_service().name(), method.name());
    let rest: Vec<String> =
        field("rest")?.as_list()?.iter().filter_map(|line| line.as_str().map(str::to_owned)).collect();
    let (act, change) = text("act").filter(|act| !act.is_empty()).zip(text("change"))?;
    if rest.is_empty() == text("no_rest")?.is_empty() {
        return None;
    }
    let variant: String =
        change.split_terminator('_').map(|word| word[..1].to_uppercase() + &word[1..]).collect();
    let dry_run = match text("dry_run")? {
        _ if !change.is_empty() => format!("Some(DryRun::Change({change:?}))"),
        call if !call.is_empty() => format!("Some(DryRun::Call({call:?}))"),
        _ => "None".to_owned(),
    };
    let continues = field("continues")?.as_bool()?;
    let row = format!(
        "Call {{ name: {name:?}, act: Act::{act}, rest: &{rest:?}, dry_run: {dry_run}, continues: {continues} }},\n"
    );
    Some((row, variant))
}
