//! The signatures of functions, and whether arguments fit one.

use crate::types::Type;
use crate::value::names;

const ORDERED: &str = "bool int uint double string bytes timestamp duration";
const SUMMABLE: &str = "int uint double duration";

pub(super) struct Signature {
    arguments: Vec<Shape>,
    result: Shape,
}

/// A type that may have parameters.
enum Shape {
    Exact(Type),
    /// `A` is 0, and `B` is 1.
    Parameter(usize),
    List(Box<Shape>),
    Map(Box<Shape>, Box<Shape>),
    Optional(Box<Shape>),
}

/// Whether values of a type may have an order.
pub(crate) fn is_ordered(found: &Type) -> bool {
    ORDERED.split(' ').any(|name| found.fits(&named_type(name)))
}

impl Signature {
    pub(super) fn parse_all(text: &str) -> Vec<Signature> {
        let mut signatures = Vec::new();
        for text in text.split(';') {
            let (class, members) =
                if text.contains('O') { ('O', ORDERED) } else { ('N', SUMMABLE) };
            let count = if text.contains(class) { usize::MAX } else { 1 };
            let each = members.split(' ').take(count).map(|member| text.replace(class, member));
            signatures.extend(each.map(|text| Signature::parse(&text)));
        }
        signatures
    }

    fn parse(text: &str) -> Signature {
        let (arguments, result) = text.split_once('>').expect("a signature has a result");
        let arguments = arguments.split_whitespace().map(Shape::parse).collect();
        Signature { arguments, result: Shape::parse(result.trim()) }
    }

    /// The type of the result, if arguments of these types fit.
    pub(super) fn result(&self, arguments: &[Type]) -> Option<Type> {
        let mut parameters = [Type::Free, Type::Free];
        let mut pairs = self.arguments.iter().zip(arguments);
        let fits = arguments.len() == self.arguments.len()
            && pairs.all(|(shape, found)| shape.accepts(found, &mut parameters));
        fits.then(|| self.result.fill(&parameters))
    }
}

impl Shape {
    fn parse(text: &str) -> Shape {
        let part = |text| Box::new(Shape::parse(text));
        match text.strip_suffix(')').and_then(|text| text.split_once('(')) {
            Some(("list", item)) => Shape::List(part(item)),
            Some(("optional", value)) => Shape::Optional(part(value)),
            Some((_, entry)) => {
                let (key, value) = entry.split_once(',').expect("a map has two types");
                Shape::Map(part(key), part(value))
            }
            None if matches!(text, "A" | "B") => Shape::Parameter(usize::from(text == "B")),
            None => Shape::Exact(named_type(text)),
        }
    }

    /// Whether a type fits. The parameters widen to cover it.
    fn accepts(&self, found: &Type, parameters: &mut [Type; 2]) -> bool {
        match (self, found) {
            (Shape::Parameter(index), _) => {
                let joined = parameters[*index].join(found);
                joined.map(|joined| parameters[*index] = joined).is_some()
            }
            (Shape::Exact(expected), _) => found.fits(expected),
            (_, Type::Dyn | Type::Free) => true,
            (Shape::List(item), Type::List(list)) => item.accepts(&list.item, parameters),
            (Shape::Map(key, value), Type::Map(map)) => {
                key.accepts(&map.key, parameters) && value.accepts(&map.value, parameters)
            }
            (Shape::Optional(shape), Type::Optional(value)) => shape.accepts(value, parameters),
            _ => false,
        }
    }

    fn fill(&self, parameters: &[Type; 2]) -> Type {
        match self {
            Shape::Exact(exact) => exact.clone(),
            Shape::Parameter(index) => parameters[*index].clone(),
            Shape::List(item) => Type::list(item.fill(parameters)),
            Shape::Map(key, value) => Type::map_from(key.fill(parameters), value.fill(parameters)),
            Shape::Optional(value) => Type::optional(value.fill(parameters)),
        }
    }
}

fn named_type(name: &str) -> Type {
    match name {
        "bool" => Type::Bool,
        "int" => Type::Int,
        "uint" => Type::Uint,
        "double" => Type::Double,
        "string" => Type::String,
        "bytes" => Type::Bytes,
        "timestamp" => Type::Timestamp,
        "duration" => Type::Duration,
        "type" => Type::Type,
        "ip" => Type::Opaque(names::IP),
        "cidr" => Type::Opaque(names::CIDR),
        "url" => Type::Opaque(names::URL),
        "quantity" => Type::Opaque(names::QUANTITY),
        "semver" => Type::Opaque(names::SEMVER),
        "format" => Type::Opaque(names::FORMAT),
        "authorizer" => Type::Opaque(names::AUTHORIZER),
        "path" => Type::Opaque(names::PATH_CHECK),
        "group" => Type::Opaque(names::GROUP_CHECK),
        "resource" => Type::Opaque(names::RESOURCE_CHECK),
        "decision" => Type::Opaque(names::DECISION),
        _ => {
            debug_assert_eq!(name, "dyn");
            Type::Dyn
        }
    }
}
