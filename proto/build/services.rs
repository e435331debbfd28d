//! Generates the gRPC clients and servers.
//!
//! tonic compiles its request path once for each method, which is too slow for the admin service. Its methods call the
//! non-generic functions of `src/rpc.rs` instead.

use prost_build::{Method, Service, ServiceGenerator};

pub(crate) struct Generator {
    pub(crate) change_responses: Vec<String>,
}

impl ServiceGenerator for Generator {
    fn generate(&mut self, service: Service, source: &mut String) {
        if service.package == crate::ADMIN_PACKAGE {
            source.push_str(&admin_service(&service, &self.change_responses));
            return;
        }
        let mut generated = String::new();
        let mut tonic = tonic_prost_build::configure().build_transport(false).service_generator();
        tonic.generate(service, &mut generated);
        tonic.finalize(&mut generated);
        // The header of the `boxed` crate explains what `async_trait` costs.
        source.push_str(&generated.replace("[async_trait]", "[boxed::boxed]"));
    }
}

fn admin_service(service: &Service, change_responses: &[String]) -> String {
    let service_name = format!("{}.{}", service.package, service.proto_name);
    let mut calls = String::new();
    let mut handlers = String::new();
    let mut arms = String::new();
    for method in &service.methods {
        let Method { name, proto_name, input_type, output_type, .. } = method;
        let path = format!("/{service_name}/{proto_name}");
        if method.server_streaming {
            let (input, messages) = if method.client_streaming {
                (format!("Vec<{input_type}>"), "request.iter().map(rpc::encode).collect()")
            } else {
                (input_type.clone(), "vec![rpc::encode(&request)]")
            };
            calls += &format!(
                "pub fn {name}(&self, request: {input}) -> rpc::Call<tonic::Streaming<{output_type}>> {{
                    self.streaming({path:?}, {messages})
                }}"
            );
            continue;
        }
        calls += &format!(
            "pub fn {name}(&self, request: {input_type}) -> rpc::Call<{output_type}> {{
                rpc::decode_response(self.unary({path:?}, rpc::encode(&request)))
            }}"
        );
        // A node serves changes from a table of its own.
        if change_responses.contains(output_type) {
            continue;
        }
        handlers += &format!("fn {name}(&self, _: {input_type}) -> rpc::Reply<'_, {output_type}> {{ rpc::absent() }}");
        arms += &format!("{proto_name:?} => rpc::handle(service, request, Admin::{name}),");
    }
    format!(
        r#"use crate::rpc;

        pub const SERVICE_NAME: &str = {service_name:?};

        impl AdminClient {{ {calls} }}

        /// The unary methods of the service, except for changes. Those in `admin::rpc` need no implementation.
        pub trait Admin: Sync {{ {handlers} }}

        /// Calls a unary method by its name, with an encoded request.
        pub fn dispatch<'a>(service: &'a dyn Admin, method: &str, request: prost::bytes::Bytes)
            -> rpc::Reply<'a, prost::bytes::Bytes> {{
            match method {{ {arms} _ => rpc::absent() }}
        }}"#
    )
}
