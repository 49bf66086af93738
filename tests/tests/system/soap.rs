//! The manual's recipes for SOAP work with a real server and a real client. `tests/soap/` has the
//! checks.

use shoal_tests::peers::{beside_build, printed, run, shoal_program};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/soap/soap_checks.py");

async fn passes(check: &str) {
    let python = beside_build("soap/bin/python").display().to_string();
    let shoal = shoal_program().display().to_string();
    printed(&run(&python, &["-B", SCRIPT, &shoal, check]).await);
}

#[tokio::test]
async fn a_rest_caller_gets_the_lists_texts_and_faults_of_spyne_as_json() {
    passes("rest_to_soap").await;
}

#[tokio::test]
async fn zeep_places_orders_at_a_rest_service_and_gets_its_errors_as_faults() {
    passes("soap_to_rest").await;
}
