//! Model calls, with a deadline, retries and a concurrency limit.

use std::pin::Pin;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use base64::Engine as _;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use crate::Error;
use crate::chat::{self, Completion, Example};
use crate::redact::redact;
use crate::settings::{Provider, Settings};

const MAX_CONCURRENT_CALLS: usize = 4;
const RETRY_DELAYS_MS: [u64; 2] = [200, 800];
const MAX_REPLY_BYTES: usize = 8 << 20;
/// Reasoning models spend thousands before they reply.
const DEFAULT_MAX_TOKENS: u32 = 4_096;
const MAX_REASON_CHARACTERS: usize = 300;
const EMBEDDING_BATCH: usize = 64;
const ANTHROPIC_VERSION: &str = "2023-06-01";
/// Providers take up to two minutes for an image.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(150);
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const OTHER_PROTOCOL: &str =
    "it does not follow the protocol that the operator chose in `llm.provider`";

/// Boxed, so that callers do not compile the HTTP client's futures.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send + 'a>>;

#[derive(Debug, Clone)]
pub struct Prompt {
    /// Trusted instructions. It may list keys, which cannot hold a sentence.
    pub system: String,
    /// All other text that users wrote.
    pub user: String,
    /// JSON Schema of an object. Providers require each object to list every property in `required`, and to allow no others.
    pub schema: Value,
    pub max_tokens: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Image {
    pub media_type: &'static str,
    pub bytes: Vec<u8>,
}

pub struct Llm {
    settings: Settings,
    http: OnceLock<Result<reqwest::Client, Error>>,
    calls: Semaphore,
    /// The HTTP status with which the provider turned down the key or the model's name in the latest chat. 0 if it did not.
    refusal: AtomicU16,
}

impl Llm {
    /// Does no I/O.
    pub fn new(settings: Settings) -> Self {
        Self {
            settings,
            http: OnceLock::new(),
            calls: Semaphore::new(MAX_CONCURRENT_CALLS),
            refusal: AtomicU16::new(0),
        }
    }

    pub fn has_chat(&self) -> bool {
        !self.settings.model.is_empty()
    }

    pub fn has_embeddings(&self) -> bool {
        !self.settings.embedding_model.is_empty()
    }

    /// The folder of the built-in embedding model, if that is the configured one.
    pub fn embedding_folder(&self) -> Option<&str> {
        self.settings.embedding_model.strip_prefix("folder:")
    }

    pub fn has_images(&self) -> bool {
        !self.settings.image_model.is_empty()
    }

    /// Returns the JSON object that the model replied with, which may not match the schema.
    ///
    /// The examples stand as earlier turns of the conversation. An error includes the provider's own reason.
    pub fn chat(
        &self,
        examples: Vec<Example>,
        prompt: Prompt,
    ) -> Pin<Box<dyn Future<Output = Result<Value, String>> + Send + '_>> {
        Box::pin(async move {
            self.complete(prompt, &examples).await.map_err(
                |Fault { error, reason, .. }| match error {
                    Error::Status(code) if !reason.is_empty() => format!(
                        "the provider answered with HTTP {code}: {}",
                        self.redact(&reason)
                            .chars()
                            .take(MAX_REASON_CHARACTERS)
                            .collect::<String>()
                    ),
                    error => error.to_string(),
                },
            )
        })
    }

    /// The longest time that one call to a configured model may take.
    pub fn longest_call(&self) -> Duration {
        if self.has_images() {
            self.settings.timeout.max(IMAGE_TIMEOUT)
        } else if self.has_chat() {
            self.settings.timeout
        } else {
            Duration::ZERO
        }
    }

    async fn complete(&self, prompt: Prompt, examples: &[Example]) -> Result<Value, Fault> {
        let timeout = self.settings.timeout;
        let is_anthropic = self.settings.provider == Provider::Anthropic;
        let attempts = async {
            let constrained = retry(timeout, || self.complete_once(&prompt, examples, true)).await;

            // Anthropic refuses a schema whose grammar exceeds a size that it does not publish. Callers check every reply anyway.
            Ok(match constrained {
                Err(Fault {
                    error: Error::Status(400),
                    ..
                }) if is_anthropic => {
                    retry(timeout, || self.complete_once(&prompt, examples, false)).await
                }
                other => other,
            })
        };

        let completion = self.limited(timeout, Box::pin(attempts)).await?;
        let refusal = match completion.as_ref().map_err(|fault| &fault.error) {
            Err(Error::Status(status @ 401..=404)) => *status,
            _ => 0,
        };
        self.refusal.store(refusal, Ordering::Relaxed);
        Ok(completion?.into_object()?)
    }

    /// Checks the chat model without a paid call, and returns its name.
    ///
    /// It asks for the list of models. Some servers have none, and some keys may not read it, so only a refused key fails.
    pub fn check(&self) -> Reply<'_, String> {
        Box::pin(async move {
            let url = format!("{}models", self.settings.base_url());
            let request = self
                .authorized(self.http()?.get(url))
                .timeout(CHECK_TIMEOUT);
            let response = request.send().await.map_err(|_| Error::Unreachable)?;
            match (
                response.status().as_u16(),
                self.refusal.load(Ordering::Relaxed),
            ) {
                (401, _) => Err(Error::Status(401)),
                (_, 0) => Ok(self.settings.chat_model().0.to_owned()),
                (_, status) => Err(Error::Status(status)),
            }
        })
    }

    /// Without `is_constrained`, the schema is part of the instructions, and the provider does not enforce it.
    async fn complete_once(
        &self,
        prompt: &Prompt,
        examples: &[Example],
        is_constrained: bool,
    ) -> Result<Completion, Fault> {
        let (model, chosen) = self.settings.chat_model();
        if model.is_empty() {
            return Err(Error::NotConfigured("llm.model").into());
        }
        let max_tokens = chosen
            .max_tokens
            .unwrap_or_else(|| prompt.max_tokens.max(DEFAULT_MAX_TOKENS));

        let mut system = self.redact(&prompt.system);
        if !is_constrained {
            system += &format!(
                "\nReply only with JSON that matches this schema: {}",
                prompt.schema
            );
        }
        let request = chat::Request {
            model,
            system: &system,
            examples,
            user: &self.redact(&prompt.user),
            schema: is_constrained.then_some(&prompt.schema),
            effort: chosen.effort,
            max_tokens,
        };

        let completion = match self.settings.provider {
            Provider::Anthropic => {
                let response = self.post_once("messages", &request.for_anthropic()).await?;
                Completion::of_anthropic(&response)
            }
            Provider::OpenAi | Provider::Ollama => {
                let body = request.for_openai(self.settings.limit_field());
                Completion::of_openai(&self.post_once("chat/completions", &body).await?)
            }
        };
        Ok(completion.ok_or(Error::Malformed(OTHER_PROTOCOL))?)
    }

    /// Returns one finite vector per text, in order and all of one length.
    pub fn embed(&self, texts: Vec<String>) -> Reply<'_, Vec<Vec<f32>>> {
        self.limited(
            self.settings.timeout,
            Box::pin(async move {
                if !self.has_embeddings() {
                    return Err(Error::NotConfigured("llm.embedding_model"));
                }
                if self.settings.provider == Provider::Anthropic {
                    return Err(Error::Setup("this provider has no embeddings".to_owned()));
                }
                let mut vectors = Vec::new();
                for batch in texts.chunks(EMBEDDING_BATCH) {
                    let batch: Vec<String> = batch.iter().map(|text| self.redact(text)).collect();
                    let body = json!({"model": self.settings.embedding_model, "input": batch});
                    let reply = self.post("embeddings", &body).await?;
                    vectors.extend(decode_vectors(&reply).ok_or(Error::Malformed(OTHER_PROTOCOL))?);
                }

                let length = vectors.first().map_or(1, Vec::len).max(1);
                let is_valid = |vector: &Vec<f32>| {
                    vector.len() == length && vector.iter().all(|component| component.is_finite())
                };
                if vectors.len() != texts.len() || !vectors.iter().all(is_valid) {
                    return Err(Error::Malformed(
                        "expected one vector per text, all of the same length",
                    ));
                }

                Ok(vectors)
            }),
        )
    }

    /// Generates one PNG, JPEG or WebP image. A reply that only links to the image is rejected.
    pub fn image(&self, prompt: String) -> Reply<'_, Image> {
        self.limited(
            self.settings.timeout.max(IMAGE_TIMEOUT),
            Box::pin(async move {
                if !self.has_images() {
                    return Err(Error::NotConfigured("llm.image_model"));
                }
                let model = &self.settings.image_model;
                let prompt = self.redact(&prompt);

                // These models always return base64 and reject the parameter.
                let body = if model.starts_with("gpt-image") {
                    json!({"model": model, "prompt": prompt})
                } else {
                    json!({"model": model, "prompt": prompt, "response_format": "b64_json"})
                };

                let reply = self.post("images/generations", &body).await?;
                decode_image(&reply).ok_or(Error::Malformed(
                    "expected a base64 PNG, JPEG or WebP image",
                ))
            }),
        )
    }

    async fn post(&self, path: &str, body: &Value) -> Result<Vec<u8>, Error> {
        retry(self.settings.timeout, || self.post_once(path, body))
            .await
            .map_err(|fault| fault.error)
    }

    fn authorized(&self, request: reqwest::RequestBuilder) -> reqwest::RequestBuilder {
        let key = &self.settings.api_key.0;
        match self.settings.provider {
            Provider::Anthropic => request
                .header("x-api-key", key)
                .header("anthropic-version", ANTHROPIC_VERSION),
            Provider::OpenAi | Provider::Ollama => request.bearer_auth(key),
        }
    }

    async fn post_once(&self, path: &str, body: &Value) -> Result<Vec<u8>, Fault> {
        let url = format!("{}{path}", self.settings.base_url());
        let request = self.authorized(self.http()?.post(url).json(body));
        let mut response = request.send().await.map_err(|_| Error::Unreachable)?;
        let mut bytes = Vec::new();
        while let Some(chunk) = response.chunk().await.map_err(|_| Error::Unreachable)? {
            bytes.extend_from_slice(&chunk);
            if bytes.len() > MAX_REPLY_BYTES {
                return Err(Error::Malformed("it is larger than 8 MiB").into());
            }
        }

        if response.status().is_success() {
            Ok(bytes)
        } else {
            Err(Fault::of_response(
                response.status(),
                response.headers(),
                &bytes,
            ))
        }
    }

    fn limited<'a, T: 'a>(&'a self, timeout: Duration, call: Reply<'a, T>) -> Reply<'a, T> {
        Box::pin(async move {
            let queued = async {
                let _permit = self.calls.acquire().await;
                call.await
            };
            tokio::time::timeout(timeout, queued)
                .await
                .unwrap_or(Err(Error::Timeout(timeout.as_secs())))
        })
    }

    /// Removes credentials. Every call does this to its input.
    pub fn redact(&self, text: &str) -> String {
        redact(text, &self.settings.api_key.0)
    }

    fn http(&self) -> Result<reqwest::Client, Error> {
        let build = || {
            // Fails only if a provider is installed already.
            #[allow(
                deprecated,
                reason = "ring lacks post-quantum key exchange, but builds without CMake"
            )]
            let _ = tokio_rustls::rustls::crypto::ring::default_provider().install_default();
            reqwest::Client::builder()
                .redirect(reqwest::redirect::Policy::none())
                .build()
                .map_err(|error| Error::Setup(error.to_string()))
        };
        self.http.get_or_init(build).clone()
    }
}

/// A failed call, with what the provider said about it.
struct Fault {
    error: Error,
    reason: String,
    retry_after: Option<Duration>,
}

impl Fault {
    fn of_response(
        status: reqwest::StatusCode,
        headers: &reqwest::header::HeaderMap,
        body: &[u8],
    ) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        // Gemini wraps its error in a list.
        let reason = ["/error/message", "/0/error/message", "/error", "/message"]
            .into_iter()
            .find_map(|path| body.pointer(path)?.as_str())
            .unwrap_or_default();

        Self {
            error: Error::Status(status.as_u16()),
            reason: reason.replace(char::is_control, " "),
            retry_after: retry_after(headers),
        }
    }
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        Self {
            error,
            reason: String::new(),
            retry_after: None,
        }
    }
}

/// Waits as long as the provider asks, and gives up at once if that would take most of the time allowed.
async fn retry<T, F: Future<Output = Result<T, Fault>>>(
    allowed: Duration,
    call: impl Fn() -> F,
) -> Result<T, Fault> {
    let mut waited = Duration::ZERO;
    for delay in RETRY_DELAYS_MS.map(Duration::from_millis) {
        let fault = match call().await {
            Err(
                fault @ Fault {
                    error: Error::Unreachable | Error::Status(408 | 429 | 500..),
                    ..
                },
            ) => fault,
            result => return result,
        };

        waited += fault.retry_after.unwrap_or(delay);
        if fault.retry_after.is_some() && waited > allowed * 3 / 4 {
            return Err(fault);
        }
        tokio::time::sleep(fault.retry_after.unwrap_or(delay)).await;
    }

    call().await
}

fn retry_after(headers: &reqwest::header::HeaderMap) -> Option<Duration> {
    let seconds: u32 = headers.get("retry-after")?.to_str().ok()?.parse().ok()?;
    Some(Duration::from_secs(seconds.into()))
}

/// Gemini sends no `usage`, and leaves out the first `index` or all of them.
fn decode_vectors(reply: &[u8]) -> Option<Vec<Vec<f32>>> {
    let mut reply: Value = serde_json::from_slice(reply).ok()?;
    let items = reply.get_mut("data")?.as_array_mut()?;
    items.sort_by_key(|item| item.get("index").and_then(Value::as_u64));
    items
        .iter_mut()
        .map(|item| serde_json::from_value(item.get_mut("embedding")?.take()).ok())
        .collect()
}

fn decode_image(reply: &[u8]) -> Option<Image> {
    let reply: Value = serde_json::from_slice(reply).ok()?;
    let bytes = base64::engine::general_purpose::STANDARD
        .decode(reply.pointer("/data/0/b64_json")?.as_str()?)
        .ok()?;
    let media_type = match bytes.as_slice() {
        [0x89, b'P', b'N', b'G', ..] => "image/png",
        [0xff, 0xd8, 0xff, ..] => "image/jpeg",
        [
            b'R',
            b'I',
            b'F',
            b'F',
            _,
            _,
            _,
            _,
            b'W',
            b'E',
            b'B',
            b'P',
            ..,
        ] => "image/webp",
        _ => return None,
    };

    Some(Image { media_type, bytes })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chat::json_object;

    #[test]
    fn only_json_objects_and_raster_images_are_accepted() {
        assert_eq!(json_object("```json\n{\"a\": 1}\n```"), Ok(json!({"a": 1})));
        assert_eq!(
            json_object("<think>{b}</think>\n{\"a\": 1}"),
            Ok(json!({"a": 1}))
        );

        for text in ["", "[1]", "{\"a\":", &"{\"a\":".repeat(5_000)] {
            assert!(json_object(text).is_err());
        }
        assert_eq!(
            decode_image(br#"{"data": [{"b64_json": "iVBORw0KGgo="}]}"#)
                .unwrap()
                .media_type,
            "image/png"
        );

        assert_eq!(
            decode_image(br#"{"data": [{"b64_json": "PHN2Zy8+"}]}"#),
            None
        );

        assert_eq!(
            decode_image(br#"{"data": [{"url": "https://images.example/a.png"}]}"#),
            None
        );
    }
}
