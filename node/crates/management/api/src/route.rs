//! One entry of the route table, from which both dispatch and the OpenAPI document are generated.

use admin::Error;
use admin::resources::download::Download;
use admin::resources::paging::NoInput;
use admin::runner::{Access, Context};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::Method;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::schema::{self, SCHEMA_HINT};

pub(crate) const BASE_PATH: &str = "/api/v1";

/// A resource function. `AsyncFn` cannot express that its future is `Send`.
pub(crate) trait Handler<'a, I, O>: Fn(&'a Context, I) -> Self::Future + Copy + Send + Sync + 'static {
    type Future: Future<Output = Result<O, Error>> + Send;
}

impl<'a, I, O, F, R> Handler<'a, I, O> for F
where
    F: Fn(&'a Context, I) -> R + Copy + Send + Sync + 'static,
    R: Future<Output = Result<O, Error>> + Send,
{
    type Future = R;
}

pub(crate) type BoxedHandler<O, I = Value> =
    Box<dyn Fn(Context, I) -> BoxFuture<'static, Result<O, Error>> + Send + Sync>;

/// A resource function, by the formats of its request and response.
pub(crate) enum Responder {
    Json(BoxedHandler<Value>),
    /// With its media type.
    File(&'static str, BoxedHandler<Download>),
    /// Takes the request's body as it is, and responds with JSON.
    Upload(BoxedHandler<Value, Bytes>),
}

pub(crate) struct Route {
    pub(crate) method: Method,
    /// The complete path, with parameters in braces.
    pub(crate) path: String,
    pub(crate) id: &'static str,
    pub(crate) summary: &'static str,
    pub(crate) access: Access,
    /// The schema of all parameters and body fields, without references.
    pub(crate) input: Value,
    pub(crate) output: DeriveSchema,
    /// Fields of the GET response that a PUT accepts and ignores.
    pub(crate) read_only: Vec<String>,
    pub(crate) handler: Responder,
}

type DeriveSchema = fn(&mut SchemaGenerator) -> Schema;

/// The part of a route that follows from the types of its resource function.
pub(crate) struct Endpoint {
    method: Method,
    input: DeriveSchema,
    output: DeriveSchema,
    handler: Responder,
}

/// Makes a resource function take its input as JSON.
fn decoding<I: DeserializeOwned + Send + 'static, O: 'static>(
    handler: impl for<'a> Handler<'a, I, O>,
) -> BoxedHandler<O> {
    Box::new(move |context, input| {
        let input = serde_json::from_value(input).map_err(|error| Error::invalid(error, SCHEMA_HINT));
        Box::pin(async move { handler(&context, input?).await })
    })
}

/// Makes a handler respond with JSON.
fn encoding<I: 'static, O: Serialize + 'static>(handler: BoxedHandler<O, I>) -> BoxedHandler<Value, I> {
    Box::new(move |context, input| {
        let output = handler(context, input);
        Box::pin(async move { serde_json::to_value(output.await?).map_err(Error::internal) })
    })
}

macro_rules! constructors {
    ($($name:ident $method:ident),*) => {$(
        pub(crate) fn $name<I, O>(handler: impl for<'a> Handler<'a, I, O>) -> Endpoint
        where
            I: DeserializeOwned + JsonSchema + Send + 'static,
            O: Serialize + JsonSchema + 'static,
        {
            let output = SchemaGenerator::subschema_for::<O>;
            let handler = Responder::Json(encoding(decoding(handler)));
            Endpoint { method: Method::$method, input: I::json_schema, output, handler }
        }
    )*};
}

impl Endpoint {
    constructors!(get GET, put PUT, post POST, delete DELETE);

    /// A GET that streams a file. For a HEAD, the resource function gets a dry run.
    pub(crate) fn file<I>(media_type: &'static str, handler: impl for<'a> Handler<'a, I, Download>) -> Endpoint
    where
        I: DeserializeOwned + JsonSchema + Send + 'static,
    {
        let handler = Responder::File(media_type, decoding(handler));
        Endpoint { method: Method::GET, input: I::json_schema, output: SchemaGenerator::subschema_for::<()>, handler }
    }

    /// A POST whose body is not JSON.
    pub(crate) fn upload<O: Serialize + JsonSchema + 'static>(handler: impl for<'a> Handler<'a, Bytes, O>) -> Endpoint {
        let handler: BoxedHandler<O, Bytes> =
            Box::new(move |context, body| Box::pin(async move { handler(&context, body).await }));
        let output = SchemaGenerator::subschema_for::<O>;
        Endpoint {
            method: Method::POST,
            input: NoInput::json_schema,
            output,
            handler: Responder::Upload(encoding(handler)),
        }
    }
}

impl Route {
    pub(crate) fn new(
        access: Access,
        path: &str,
        id: &'static str,
        summary: &'static str,
        endpoint: Endpoint,
    ) -> Route {
        let Endpoint { method, input, output, handler } = endpoint;
        let input = schema::complete_input(input(&mut inlining(SchemaSettings::draft2020_12())), path);
        let path = format!("{BASE_PATH}{path}");
        Route { method, path, id, summary, access, input, output, read_only: Vec::new(), handler }
    }

    /// For a route that another protocol defines. Its path is absolute, and it ignores unknown parameters.
    pub(crate) fn unversioned(self) -> Route {
        Route { path: self.path.trim_start_matches(BASE_PATH).to_owned(), ..self }
    }

    pub(crate) fn is_versioned(&self) -> bool {
        self.path.starts_with(BASE_PATH)
    }

    pub(crate) fn has_body(&self) -> bool {
        self.method == Method::PUT || self.method == Method::POST
    }

    pub(crate) fn is_upload(&self) -> bool {
        matches!(self.handler, Responder::Upload(_))
    }

    pub(crate) fn is_in_path(&self, field: &str) -> bool {
        self.path.contains(&format!("{{{field}}}"))
    }

    pub(crate) fn output_fields(&self) -> Vec<String> {
        let output = (self.output)(&mut inlining(SchemaSettings::draft2020_12().for_serialize()));
        schema::properties(output.as_value()).map(|(name, _)| name.clone()).collect()
    }
}

fn inlining(settings: SchemaSettings) -> SchemaGenerator {
    settings.with(|settings| settings.inline_subschemas = true).into_generator()
}
