//! `#[dyn_async]` makes a trait with async methods usable through `dyn`, as `#[async_trait]` does, but compiles much sooner.
//!
//! `async_trait` gives each reference a lifetime of its own, and adds a `where` clause for each. Under such clauses rustc does not cache its
//! proofs that a type is `Send`, and repeats them for all types that a future holds. This attribute uses one lifetime, which needs no clause
//! (docs/adr/0002).

use proc_macro::TokenStream;
use quote::{ToTokens, format_ident};
use syn::visit_mut::VisitMut;
use syn::{
    Attribute, Block, FnArg, ImplItem, Item, Lifetime, ReturnType, Signature, Stmt, TraitItem, Type, parse_macro_input,
    parse_quote,
};

/// Rewrites each `async fn` of a trait or of its implementation into a method that returns a boxed future, which is `Send`.
///
/// The trait and all its implementations need the attribute. A method cannot have lifetime parameters of its own.
#[proc_macro_attribute]
pub fn dyn_async(_arguments: TokenStream, item: TokenStream) -> TokenStream {
    let mut item = parse_macro_input!(item as Item);
    match &mut item {
        Item::Trait(declaration) => {
            for item in &mut declaration.items {
                if let TraitItem::Fn(method) = item {
                    rewrite(&mut method.attrs, &mut method.sig, method.default.as_mut());
                }
            }
        }
        Item::Impl(implementation) => {
            for item in &mut implementation.items {
                if let ImplItem::Fn(method) = item {
                    rewrite(&mut method.attrs, &mut method.sig, Some(&mut method.block));
                }
            }
        }
        other => {
            let message = "put #[dyn_async] on a trait or on its implementation";
            let error = syn::Error::new_spanned(other, message);
            return error.into_compile_error().into();
        }
    }
    item.into_token_stream().into()
}

fn rewrite(attributes: &mut Vec<Attribute>, signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    attributes.push(parse_quote!(#[allow(clippy::needless_lifetimes, clippy::type_complexity)]));
    CallLifetime.visit_signature_mut(signature);
    signature.generics.params.insert(0, parse_quote!('call));
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => Type::clone(output),
    };
    signature.output = parse_quote! {
        -> ::std::pin::Pin<::std::boxed::Box<dyn ::std::future::Future<Output = #output> + ::std::marker::Send + 'call>>
    };
    let Some(body) = body else { return };
    let captures = capture_arguments(signature);
    let stmts = parse_quote! {
        // An async block has no return type of its own, which `?` and coercions need. The first `return` gives it one.
        if let ::std::option::Option::Some(output) = ::std::option::Option::None::<#output> {
            return output;
        }
        #(#captures)*
        let output: #output = #body;
        #[allow(unreachable_code)]
        output
    };
    // With the method's own braces, the future's lines count in coverage reports.
    let brace_token = body.brace_token;
    let future = Block { brace_token, stmts };
    body.stmts = parse_quote!(::std::boxed::Box::pin(async move #future));
}

/// Renames a method's arguments, and returns statements that move them into the future that the method returns. As with an `async fn`, the
/// future then also owns the arguments that it does not use.
fn capture_arguments(signature: &mut Signature) -> Vec<Stmt> {
    let capture = |(index, argument): (usize, &mut FnArg)| -> Vec<Stmt> {
        match argument {
            FnArg::Receiver(receiver) => {
                let name = receiver.self_token;
                parse_quote!(let _receiver = &#name;)
            }
            FnArg::Typed(typed) => {
                let name = format_ident!("__argument_{index}");
                let pattern = std::mem::replace(&mut *typed.pat, parse_quote!(#name));
                parse_quote!(let #name = #name; let #pattern = #name;)
            }
        }
    };
    let arguments = signature.inputs.iter_mut().enumerate();
    arguments.flat_map(capture).collect()
}

/// A syntax visitor that replaces the outermost elided lifetimes of a method's signature with `'call`. Elided lifetimes behind a reference
/// are left alone, because they outlive that reference anyway.
struct CallLifetime;

impl VisitMut for CallLifetime {
    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        if let Some((_, lifetime)) = &mut receiver.reference {
            lifetime.get_or_insert_with(|| parse_quote!('call));
        }
    }

    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        let lifetime = &mut reference.lifetime;
        lifetime.get_or_insert_with(|| parse_quote!('call));
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('call);
        }
    }

    // The elided lifetimes in `Fn(&T)` and `fn(&T)` belong to those functions.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}

    fn visit_type_bare_fn_mut(&mut self, _: &mut syn::TypeBareFn) {}
}
