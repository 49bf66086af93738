//! Maps file extensions to media types. The list is built in, so that all nodes send the same type.
//!
//! `mime_guess` 2.0 has obsolete types for `mjs`, `yaml`, `toml`, `m3u8` and `map`, and none for
//! `zst`.

#[rustfmt::skip]
const TYPES: &[(&str, &str)] = &[
    ("html htm", "text/html; charset=utf-8"), ("css", "text/css; charset=utf-8"),
    ("js mjs cjs", "text/javascript; charset=utf-8"), ("txt", "text/plain; charset=utf-8"),
    ("md", "text/markdown; charset=utf-8"), ("csv", "text/csv; charset=utf-8"),
    ("ics", "text/calendar; charset=utf-8"), ("vtt", "text/vtt; charset=utf-8"),
    ("json map", "application/json"), ("jsonld", "application/ld+json"),
    ("geojson", "application/geo+json"), ("webmanifest", "application/manifest+json"),
    ("xml", "application/xml"), ("xhtml", "application/xhtml+xml"),
    ("xsl xslt", "application/xslt+xml"), ("rss", "application/rss+xml"),
    ("atom", "application/atom+xml"), ("yaml yml", "application/yaml"),
    ("toml", "application/toml"), ("wasm", "application/wasm"), ("pdf", "application/pdf"),
    ("epub", "application/epub+zip"), ("zip", "application/zip"), ("gz tgz", "application/gzip"),
    ("zst", "application/zstd"), ("tar", "application/x-tar"),
    ("apk", "application/vnd.android.package-archive"), ("png", "image/png"),
    ("apng", "image/apng"), ("jpg jpeg", "image/jpeg"), ("gif", "image/gif"),
    ("webp", "image/webp"), ("avif", "image/avif"), ("heic", "image/heic"), ("jxl", "image/jxl"),
    ("svg", "image/svg+xml"), ("ico", "image/x-icon"), ("bmp", "image/bmp"),
    ("tif tiff", "image/tiff"), ("woff", "font/woff"), ("woff2", "font/woff2"), ("ttf", "font/ttf"),
    ("otf", "font/otf"), ("eot", "application/vnd.ms-fontobject"), ("mp4 m4v", "video/mp4"),
    ("webm", "video/webm"), ("ogv", "video/ogg"), ("mov", "video/quicktime"), ("ts", "video/mp2t"),
    ("m3u8", "application/vnd.apple.mpegurl"), ("mpd", "application/dash+xml"),
    ("mp3", "audio/mpeg"), ("m4a", "audio/mp4"), ("aac", "audio/aac"),
    ("ogg oga opus", "audio/ogg"), ("wav", "audio/wav"), ("flac", "audio/flac"),
    ("gltf", "model/gltf+json"), ("glb", "model/gltf-binary"),
];

/// Returns the `Content-Type` for a file name, or `None` if its extension is unknown.
pub fn content_type_of(name: &str) -> Option<&'static str> {
    let (_, ending) = name.rsplit_once('.')?;
    TYPES
        .iter()
        .find(|(endings, _)| {
            endings
                .split(' ')
                .any(|known| known.eq_ignore_ascii_case(ending))
        })
        .map(|(_, kind)| *kind)
}
