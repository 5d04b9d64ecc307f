//! The HTTP client below the S3 library. It adds the rules of Amazon's API that the library leaves out.

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderValue, Method, StatusCode};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
    ReqwestConnector,
};

/// Amazon's code for an upload that has stalled. It comes with the status 400, and is to be retried.
const REQUEST_TIMEOUT: &str = "<Code>RequestTimeout</Code>";

#[derive(Debug)]
pub(super) struct Connector;

impl HttpConnector for Connector {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(Transport(
            ReqwestConnector::default().connect(options)?,
        )))
    }
}

#[derive(Debug)]
struct Transport(HttpClient);

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            // A bucket with Object Lock requires a checksum. Unlike the newer ones, every storage accepts this one.
            let checksum = content_md5(request.body().clone()).await?;
            request.headers_mut().insert("content-md5", checksum);
        }
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let lists_folders = parameters.any(|parameter| parameter.starts_with("delimiter="));
        let response = self.0.execute(request).await?;
        if response.status() != StatusCode::BAD_REQUEST && !lists_folders {
            return Ok(response);
        }
        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        if head.status == StatusCode::BAD_REQUEST && text.contains(REQUEST_TIMEOUT) {
            head.status = StatusCode::REQUEST_TIMEOUT;
        }
        Ok(HttpResponse::from_parts(
            head,
            without_folders(&text).into(),
        ))
    }
}

async fn content_md5(mut body: HttpRequestBody) -> Result<HeaderValue, HttpError> {
    let mut hash = Md5::new();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            hash.update(data);
        }
    }
    Ok(BASE64_STANDARD
        .encode(hash.finalize())
        .parse()
        .expect("base64 is a header value"))
}

/// Removes the subfolders from a listing. Nothing uses them, and the library rejects the whole listing for one with an empty name.
fn without_folders(listing: &str) -> String {
    let mut parts = listing.split("<CommonPrefixes>");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| {
        part.split_once("</CommonPrefixes>")
            .map_or(part, |(_, after)| after)
    });
    [first].into_iter().chain(rest).collect()
}
