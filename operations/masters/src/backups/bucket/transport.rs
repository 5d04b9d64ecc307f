//! The HTTP client below the S3 library. It adds the rules of Amazon's API that the library leaves out.

use std::sync::Arc;

use async_trait::async_trait;
use base64::prelude::{BASE64_STANDARD, Engine};
use http::{HeaderValue, Method, StatusCode};
use http_body_util::BodyExt;
use md5::{Digest, Md5};
use object_store::ClientOptions;
use object_store::aws::{AwsAuthorizer, AwsCredential};
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpRequestBody, HttpResponse, HttpService,
};

/// Amazon's code for an upload that has stalled. It comes with the status 400, and is to be retried.
const REQUEST_TIMEOUT: &str = "<Code>RequestTimeout</Code>";

#[derive(Clone, Debug)]
pub(super) struct Transport {
    pub client: reqwest::Client,
    pub credential: Arc<AwsCredential>,
    pub region: String,
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

impl Transport {
    /// Adds the `Content-MD5` header to a request, since a bucket with Object Lock requires a checksum. Unlike the newer checksum headers,
    /// it is accepted by every storage. Amazon rejects it unless the signature covers it, so the request is signed again.
    async fn add_checksum(&self, request: &mut HttpRequest) -> Result<(), HttpError> {
        let checksum = content_md5(request.body().clone()).await?;
        let headers = request.headers_mut();
        headers.insert("content-md5", checksum);
        let sha256 = headers.get("x-amz-content-sha256");
        let sha256 = sha256.and_then(|digits| hex::decode(digits).ok());
        AwsAuthorizer::new(&self.credential, "s3", &self.region)
            .try_authorize(request, sha256.as_deref())
            .map_err(|error| HttpError::new(HttpErrorKind::Request, error))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        if request.method() == Method::PUT {
            self.add_checksum(&mut request).await?;
        }
        let mut parameters = request.uri().query().unwrap_or_default().split('&');
        let lists_folders = parameters.any(|parameter| parameter.starts_with("delimiter="));
        let response = self.client.call(request).await?;
        if response.status() != StatusCode::BAD_REQUEST && !lists_folders {
            return Ok(response);
        }
        let (mut head, body) = response.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        if head.status == StatusCode::BAD_REQUEST && text.contains(REQUEST_TIMEOUT) {
            head.status = StatusCode::REQUEST_TIMEOUT;
        }
        Ok(HttpResponse::from_parts(head, without_folders(&text).into()))
    }
}

async fn content_md5(mut body: HttpRequestBody) -> Result<HeaderValue, HttpError> {
    let mut hash = Md5::new();
    while let Some(frame) = body.frame().await {
        if let Some(data) = frame?.data_ref() {
            hash.update(data);
        }
    }
    Ok(BASE64_STANDARD.encode(hash.finalize()).parse().expect("base64 is a header value"))
}

/// Removes the subfolders (`CommonPrefixes`) from a bucket's XML listing. They are not needed, and the object storage library rejects the
/// whole listing if one of them has an empty name.
fn without_folders(listing: &str) -> String {
    let mut parts = listing.split("<CommonPrefixes>");
    let first = parts.next().unwrap_or_default();
    let rest = parts.map(|part| part.split_once("</CommonPrefixes>").map_or(part, |(_, after)| after));
    [first].into_iter().chain(rest).collect()
}
