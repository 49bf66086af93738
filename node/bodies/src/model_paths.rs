//! Finds the names of models in the paths of providers' APIs.

const OPENAI_METHODS: [&str; 3] = ["completions", "embeddings", "edits"];

/// What follows the model in a path of Bedrock's runtime API.
#[rustfmt::skip]
const BEDROCK_METHODS: [&str; 6] = [
    "invoke", "invoke-with-response-stream", "invoke-with-bidirectional-stream", "converse",
    "converse-stream", "count-tokens",
];

/// What follows the model and a colon in a path of Gemini or Vertex AI, in lower case. Anything else
/// there is the tag of a model, as in `llama3:8b`.
#[rustfmt::skip]
const GEMINI_METHODS: [&str; 22] = [
    "generatecontent", "streamgeneratecontent", "batchgeneratecontent", "bidigeneratecontent",
    "generateanswer", "generatemessage", "generatetext", "embedcontent", "embedtext",
    "batchembedcontents", "batchembedtext", "asyncbatchembedcontent", "counttokens",
    "countmessagetokens", "counttexttokens", "computetokens", "predict", "predictlongrunning",
    "rawpredict", "streamrawpredict", "serverstreamingpredict", "fetchpredictoperation",
];

/// Returns each name that a provider may read as the model in a decoded path.
pub fn models(path: &str) -> Vec<String> {
    // Many servers take what follows a semicolon for parameters.
    let segments: Vec<&str> = path
        .split('/')
        .filter_map(|segment| segment.split(';').next())
        .filter(|segment| !segment.is_empty())
        .collect();
    let Some(last) = segments.last().map(|last| last.to_ascii_lowercase()) else {
        return Vec::new();
    };

    let is_bedrock = BEDROCK_METHODS.contains(&&*last);
    let is_gemini = last
        .rsplit_once(':')
        .is_some_and(|(_, method)| GEMINI_METHODS.contains(&method));

    // Names of Bedrock and Gemini may contain slashes, and so reach to the last segment.
    let mut has_whole_rest = false;
    let mut models = Vec::new();
    for (at, segment) in segments.iter().enumerate() {
        match (&*segment.to_ascii_lowercase(), &segments[at + 1..]) {
            // Azure OpenAI.
            ("deployments", [name, _, ..]) => models.push(name.to_string()),
            ("engines", [name, _, ..]) if OPENAI_METHODS.contains(&&*last) => {
                models.push(name.to_string())
            }
            ("model", [name @ .., _]) if !name.is_empty() && is_bedrock && !has_whole_rest => {
                has_whole_rest = true;
                models.push(name.join("/"));
            }
            ("models" | "tunedmodels", rest) if is_gemini && !has_whole_rest => {
                has_whole_rest = true;
                models.extend(
                    rest.join("/")
                        .rsplit_once(':')
                        .map(|(name, _)| name.to_string()),
                );
            }
            _ => {}
        }
    }

    models
}
