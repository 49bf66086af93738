//! The set-up of the tests in `documents`.

pub fn own_file(config: &str) -> String {
    format!(
        "[listen.main]\nbind = \"127.0.0.1:0\"\nserve = [\"health\"]\n[config]\n\
         source = \"cluster\"\n{config}\n"
    )
}

pub fn saying(path: &str, body: &str) -> String {
    format!("[[route]]\nid = \"{path}\"\nmatch = \"/{path}\"\nrespond = {{ body = \"{body}\" }}\n")
}

pub fn forwarding(endpoint: &str) -> String {
    format!(
        "[service.shop]\nendpoints = [\"{endpoint}\"]\n[[route]]\nid = \"shop\"\n\
         match = \"/shop/**\"\nservice = \"shop\"\n"
    )
}
