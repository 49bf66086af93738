//! Bodies of XML are converted to JSON, for edits and templates.

use serde_json::json;
use shoal_tests::{
    manual::recipe,
    setups::bodies::{JSON, SAYS_JSON, last_body, send, serving},
};

const XML: &str = "content-type: text/xml";
const SAYS_XML: &str = "say: content-type: application/soap+xml; charset=utf-8";

#[tokio::test(start_paused = true)]
async fn an_xml_response_becomes_json_or_an_error() {
    let keys = "response.xml.lists = 'stock.item'\nresponse.json.remove = 'stock.cost'";
    let (gateway, _origin, _folder) = serving(keys, &[]).await;
    let convert = async |body: &str| send(gateway.main(), "POST /", &[SAYS_XML], body).await;

    let answer = convert("<stock><item sku='A1'>7</item><cost>1</cost></stock>").await;
    assert_eq!(answer.fields.get("content-type"), Some("application/json"));
    assert_eq!(
        answer.json(),
        json!({ "stock": { "item": [{ "@sku": "A1", "#text": "7" }] } })
    );

    for unreadable in [
        "<stock><cost>1</stock>",
        "<!DOCTYPE stock><stock/>",
        &"<a>".repeat(100_000),
    ] {
        convert(unreadable).await.refuses(502, "E5024");
    }
}

#[tokio::test(start_paused = true)]
async fn a_soap_request_reaches_a_rest_service_whose_error_becomes_a_fault() {
    let keys = "request.xml = {}\nrequest.json.unwrap = 'Envelope.Body.place_order'\n\
                response.body = { template = 'DIR/placed.j2', content_type = 'text/xml' }";
    let template = recipe("xml.md", "place_orderResponse");
    let (gateway, origin, _folder) = serving(keys, &[("placed.j2", &template)]).await;
    let envelope = "<s:Envelope xmlns:s='urn:s'><s:Body><place_order><id>a&amp;\"b</id>\
                    <error>&lt;none&gt;</error></place_order></s:Body></s:Envelope>";

    let placed = send(
        gateway.main(),
        "POST /",
        &[XML, SAYS_JSON, "status: 201"],
        envelope,
    )
    .await;
    assert_eq!(last_body(&origin), r#"{"id":"a&\"b","error":"<none>"}"#);
    assert_eq!(placed.status, 200);
    assert!(placed.text().contains("Result>a&amp;"), "{}", placed.text());

    let fault = send(
        gateway.main(),
        "POST /",
        &[XML, SAYS_JSON, "status: 404"],
        envelope,
    )
    .await;
    assert_eq!(fault.status, 500);
    for part in ["<faultcode>s:Client<", "<faultstring>&lt;none&gt;<"] {
        assert!(fault.text().contains(part), "{}", fault.text());
    }

    let entity = "<!DOCTYPE a [<!ENTITY b SYSTEM 'file:///b'>]><a>&b;</a>";
    send(gateway.main(), "POST /", &[XML], entity)
        .await
        .refuses(400, "E4004");
    assert_eq!(
        send(gateway.main(), "POST /", &["content-type: text/plain"], "a")
            .await
            .status,
        415
    );
    assert_eq!(origin.count(), 2);
}

#[tokio::test(start_paused = true)]
async fn edits_still_refuse_xml_on_a_route_that_does_not_convert_it() {
    let (gateway, _origin, _folder) = serving("request.json.remove = 'price'", &[]).await;
    for (kind, body, status) in [(XML, "<price>0</price>", 415), (JSON, "{}", 200)] {
        assert_eq!(
            send(gateway.main(), "POST /", &[kind], body).await.status,
            status
        );
    }
}
