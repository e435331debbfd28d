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
    pub(crate) output: fn(&mut SchemaGenerator) -> Schema,
    /// Fields of the GET response that a PUT accepts and ignores.
    pub(crate) read_only: Vec<String>,
    pub(crate) handler: Responder,
}

macro_rules! constructors {
    ($($name:ident $method:ident),*) => {$(
        pub(crate) fn $name<I, O, F>(
            access: Access, path: &str, id: &'static str, summary: &'static str, handler: F,
        ) -> Route
        where
            I: DeserializeOwned + JsonSchema + Send + 'static,
            O: Serialize + JsonSchema + 'static,
            F: for<'a> Handler<'a, I, O>,
        {
            Route {
                method: Method::$method,
                path: format!("{BASE_PATH}{path}"),
                id,
                summary,
                access,
                input: input_schema(path, I::json_schema),
                output: SchemaGenerator::subschema_for::<O>,
                read_only: Vec::new(),
                handler: Responder::Json(Box::new(move |context, input| Box::pin(async move {
                    let input = serde_json::from_value(input).map_err(|error| Error::invalid(error, SCHEMA_HINT))?;
                    serde_json::to_value(handler(&context, input).await?).map_err(Error::internal)
                }))),
            }
        }
    )*};
}

impl Route {
    constructors!(get GET, put PUT, post POST, delete DELETE);

    /// A GET that streams a file. For a HEAD, the resource function gets a dry run.
    pub(crate) fn file<I, F>(
        access: Access,
        path: &str,
        id: &'static str,
        summary: &'static str,
        kind: &'static str,
        handler: F,
    ) -> Route
    where
        I: DeserializeOwned + JsonSchema + Send + 'static,
        F: for<'a> Handler<'a, I, Download>,
    {
        let handler = Responder::File(
            kind,
            Box::new(move |context, input| {
                Box::pin(async move {
                    let input = serde_json::from_value(input).map_err(|error| Error::invalid(error, SCHEMA_HINT))?;
                    handler(&context, input).await
                })
            }),
        );
        let (input, output) = (input_schema(path, I::json_schema), SchemaGenerator::subschema_for::<()>);
        let (method, path) = (Method::GET, format!("{BASE_PATH}{path}"));
        Route { method, path, id, summary, access, input, output, read_only: Vec::new(), handler }
    }

    /// A POST whose body is not JSON.
    pub(crate) fn upload<O, F>(access: Access, path: &str, id: &'static str, summary: &'static str, handler: F) -> Route
    where
        O: Serialize + JsonSchema + 'static,
        F: for<'a> Handler<'a, Bytes, O>,
    {
        Route {
            method: Method::POST,
            path: format!("{BASE_PATH}{path}"),
            id,
            summary,
            access,
            input: input_schema(path, NoInput::json_schema),
            output: SchemaGenerator::subschema_for::<O>,
            read_only: Vec::new(),
            handler: Responder::Upload(Box::new(move |context, body| {
                Box::pin(async move { serde_json::to_value(handler(&context, body).await?).map_err(Error::internal) })
            })),
        }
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

fn input_schema(path: &str, derive: fn(&mut SchemaGenerator) -> Schema) -> Value {
    schema::complete_input(derive(&mut inlining(SchemaSettings::draft2020_12())), path)
}
