//! Compiles the .proto files to Rust without protoc.

fn main() -> Result<(), Box<dyn std::error::Error>> {
    peers()?;
    envoy_messages("proto/envoy/service/auth/v3/external_auth.proto", &["."])?;
    envoy_messages(
        "proto/envoy/service/ext_proc/v3/external_processor.proto",
        &["."],
    )?;
    envoy_messages(
        "proto/envoy/service/ratelimit/v3/rls.proto",
        &["RateLimitRequest", "Descriptor", "Entry"],
    )
}

fn peers() -> Result<(), Box<dyn std::error::Error>> {
    let file = "proto/shoal/peer/v1/peer.proto";
    println!("cargo:rerun-if-changed={file}");
    let descriptors = protox::compile([file], ["proto"])?;
    tonic_prost_build::configure()
        // `Link` passes frames through unparsed: only frame.rs decodes them.
        .extern_path(".shoal.peer.v1.Frame", "crate::codec::RawFrame")
        .codec_path("crate::codec::BoundedCodec")
        .build_transport(false)
        .bytes(".")
        // These messages carry a token, the cluster's secrets or a key, which must not be
        // printable.
        .skip_debug(["EnrolRequest", "EnrolReply", "Signer"])
        .enum_attribute(
            "Refusal.Reason",
            "#[derive(strum::EnumCount, strum::VariantArray)]",
        )
        .compile_fds(descriptors)?;

    Ok(())
}

/// Generates only the message types of an Envoy API, without client or server, because the node
/// sends them over its own connections. The types in `secret` get no derived `Debug`, because they
/// may contain a caller's credentials.
fn envoy_messages(file: &str, secret: &[&str]) -> Result<(), Box<dyn std::error::Error>> {
    println!("cargo:rerun-if-changed={file}");
    let descriptors = protox::compile([file], ["proto"])?;
    tonic_prost_build::configure()
        .build_client(false)
        .build_server(false)
        .bytes(".")
        .skip_debug(secret)
        .compile_fds(descriptors)?;
    Ok(())
}
