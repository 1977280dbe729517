//! Parses an expression by precedence climbing.

use super::Place;
use super::issues::Issue;
use super::lex::{Lexeme, Token, tokens};
use super::syntax::{Entry, Expr, Item, Literal, Macro, Node};
use super::value::TYPE_NAMES;
use crate::limits;

/// What upstream's parser lists where an expression should start.
const OPERAND: &str = "{'[', '{', '(', '.', '-', '!', 'true', 'false', 'null', NUM_FLOAT, NUM_INT, NUM_UINT, STRING, BYTES, \
                       IDENTIFIER}";

pub(super) fn parse(text: &str, place: Place) -> Result<Node, Issue> {
    if text.len() > limits::CEL_EXPRESSION_SIZE_MAX {
        return Err(Issue::new(
            0,
            format!(
                "expression exceeds {} bytes",
                limits::CEL_EXPRESSION_SIZE_MAX
            ),
        ));
    }

    let mut parser = Parser {
        tokens: tokens(text)?,
        next: 0,
        depth: 0,
        place,
    };
    let node = parser.expression()?;
    match parser.peek() {
        Token::End => Ok(node),
        _ => Err(parser.issue(&format!(
            "extraneous input '{}' expecting <EOF>",
            parser.shown()
        ))),
    }
}

struct Parser {
    tokens: Vec<Lexeme>,
    next: usize,
    depth: usize,
    place: Place,
}

type Parsed = Result<Node, Issue>;

/// The operators whose chains become one node. `&&` binds tighter.
#[derive(Clone, Copy)]
enum Logical {
    Or,
    And,
}

/// Operators by precedence, loosest first; `&&`, `||` and `?:` are handled apart.
const BINARY: [&[&str]; 3] = [
    &["<", "<=", ">=", ">", "==", "!=", "in"],
    &["+", "-"],
    &["*", "/", "%"],
];

impl Parser {
    fn peek(&self) -> &Token {
        &self.tokens[self.next].token
    }

    fn at(&self) -> usize {
        self.tokens[self.next].at
    }

    fn shown(&self) -> &str {
        match self.peek() {
            Token::End => "<EOF>",
            _ => &self.tokens[self.next].text,
        }
    }

    fn advance(&mut self) -> Token {
        let token = self.peek().clone();
        if token != Token::End {
            self.next += 1;
        }
        token
    }

    fn take(&mut self, symbol: &str) -> bool {
        let is_next = match self.peek() {
            Token::Symbol(next) => *next == symbol,
            Token::Name(name) => symbol == "in" && name == "in",
            _ => false,
        };
        self.next += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, symbol: &str) -> Result<(), Issue> {
        if self.take(symbol) {
            return Ok(());
        }
        Err(self.issue(&match symbol {
            "]" => format!("mismatched input '{}' expecting {{']', ','}}", self.shown()),
            _ => format!("missing '{symbol}' at '{}'", self.shown()),
        }))
    }

    fn issue(&self, why: &str) -> Issue {
        Issue::new(self.at(), format!("Syntax error: {why}"))
    }

    /// Counts nesting, and chains of operators, which nest to the left.
    fn deepen(&mut self) -> Result<(), Issue> {
        self.depth += 1;
        if self.depth > limits::CEL_DEPTH_MAX {
            Err(self.issue(&format!(
                "expression recursion limit exceeded: {}",
                limits::CEL_DEPTH_MAX
            )))
        } else {
            Ok(())
        }
    }

    fn expression(&mut self) -> Parsed {
        self.deepen()?;
        let depth = self.depth;
        let condition = self.logical(Logical::Or)?;
        let at = self.at();
        let node = if self.take("?") {
            let then = self.logical(Logical::Or)?;
            self.expect(":")?;
            let otherwise = self.expression()?;
            Node::new(
                at,
                Expr::Conditional(Box::new([condition, then, otherwise])),
            )
        } else {
            condition
        };
        self.depth = depth - 1;

        // A chain deepens its first operand after that has been parsed, so the count above does not
        // bound the tree.
        if node.height > limits::CEL_TREE_HEIGHT_MAX {
            return Err(self.issue(&format!(
                "expression recursion limit exceeded: {}",
                limits::CEL_TREE_HEIGHT_MAX
            )));
        }
        Ok(node)
    }

    /// Chains of `||` or `&&`, each as one node.
    fn logical(&mut self, operator: Logical) -> Parsed {
        let symbol = match operator {
            Logical::Or => "||",
            Logical::And => "&&",
        };
        let operand = |parser: &mut Self| match operator {
            Logical::Or => parser.logical(Logical::And),
            Logical::And => parser.binary(0),
        };

        let first = operand(self)?;
        let at = self.at();
        if !self.take(symbol) {
            return Ok(first);
        }

        let mut operands = vec![first, operand(self)?];
        while self.take(symbol) {
            operands.push(operand(self)?);
        }

        let chain = match operator {
            Logical::Or => Expr::Or(operands),
            Logical::And => Expr::And(operands),
        };
        Ok(Node::new(at, chain))
    }

    fn binary(&mut self, level: usize) -> Parsed {
        let Some(operators) = BINARY.get(level) else {
            return self.unary();
        };

        let depth = self.depth;
        let mut left = self.binary(level + 1)?;
        loop {
            let at = self.at();
            let Some(operator) = operators.iter().find(|operator| self.take(operator)) else {
                self.depth = depth;
                return Ok(left);
            };

            // The parser loops here, but each operator deepens the tree that later passes recurse
            // into.
            self.deepen()?;
            let right = self.binary(level + 1)?;
            let function = if *operator == "in" {
                "@in".to_owned()
            } else {
                format!("_{operator}_")
            };
            left = Node::new(
                at,
                Expr::Call {
                    function,
                    is_method: false,
                    args: vec![left, right],
                },
            );
        }
    }

    fn unary(&mut self) -> Parsed {
        let at = self.at();
        let function = match self.peek() {
            Token::Symbol("!") => "!_",
            Token::Symbol("-") => "-_",
            _ => return self.member(),
        };
        self.advance();

        // The sign belongs to a number's literal, or `i64::MIN` could not be written.
        let literal = match (function, self.peek()) {
            ("-_", Token::Int(number)) => Some(Literal::Int(-number)),
            ("-_", Token::IntMin) => Some(Literal::Int(i64::MIN)),
            ("-_", Token::Double(number)) => Some(Literal::Double(-number)),
            _ => None,
        };
        if let Some(literal) = literal {
            self.advance();
            return self.suffixes(Node::new(at, Expr::Literal(literal)));
        }

        self.deepen()?;
        let operand = self.unary()?;
        self.depth -= 1;
        Ok(Node::new(
            at,
            Expr::Call {
                function: function.to_owned(),
                is_method: false,
                args: vec![operand],
            },
        ))
    }

    fn member(&mut self) -> Parsed {
        let primary = self.primary()?;
        self.suffixes(primary)
    }

    /// Selections, indices and calls after a primary expression.
    fn suffixes(&mut self, mut node: Node) -> Parsed {
        let depth = self.depth;
        loop {
            let at = self.at();
            if self.take(".") {
                self.deepen()?;
                let is_optional = self.take("?");
                let Token::Name(field) = self.peek().clone() else {
                    return Err(self.issue(&format!(
                        "mismatched input '{}' expecting IDENTIFIER",
                        self.shown()
                    )));
                };
                self.advance();
                let paren = self.at();
                node = if !is_optional && self.take("(") {
                    let args = self.arguments(")")?;
                    method(node, field, args, paren, self.place)?
                } else if let Some(name) = qualified_type(&node, &field) {
                    Node::new(at, Expr::Name(name.to_owned()))
                } else {
                    Node::new(
                        at,
                        Expr::Select {
                            operand: Box::new(node),
                            field,
                            is_optional,
                        },
                    )
                };
            } else if self.take("[") {
                self.deepen()?;
                let is_optional = self.take("?");
                let index = Box::new(self.expression()?);
                self.expect("]")?;
                node = Node::new(
                    at,
                    Expr::Index {
                        operand: Box::new(node),
                        index,
                        is_optional,
                    },
                );
            } else if matches!(self.peek(), Token::Symbol("{")) && type_name(&node).is_some() {
                let type_ = type_name(&node).unwrap_or_default();
                self.advance();
                node = Node::new(
                    at,
                    Expr::Object {
                        type_,
                        entries: self.object_fields()?,
                    },
                );
            } else {
                self.depth = depth;
                return Ok(node);
            }
        }
    }

    fn arguments(&mut self, close: &str) -> Result<Vec<Node>, Issue> {
        let mut args = Vec::new();
        while !self.take(close) {
            args.push(self.expression()?);
            if !self.take(",") {
                self.expect(close)?;
                break;
            }
        }
        Ok(args)
    }

    fn object_fields(&mut self) -> Result<Vec<Entry>, Issue> {
        let mut fields = Vec::new();
        while !self.take("}") {
            let is_optional = self.take("?");
            let at = self.at();
            let Token::Name(name) = self.advance() else {
                return Err(self.issue("expecting a field name"));
            };
            self.expect(":")?;
            let key = Node::new(at, Expr::Literal(Literal::String(name)));
            let value = self.expression()?;
            fields.push(Entry {
                key,
                value,
                is_optional,
            });
            if !self.take(",") {
                self.expect("}")?;
                break;
            }
        }
        Ok(fields)
    }

    fn primary(&mut self) -> Parsed {
        let at = self.at();
        let literal = match self.peek().clone() {
            Token::Int(number) => Literal::Int(number),
            Token::Uint(number) => Literal::Uint(number),
            Token::Double(number) => Literal::Double(number),
            Token::String(text) => Literal::String(text),
            Token::Bytes(bytes) => Literal::Bytes(bytes),
            Token::IntMin => return Err(Issue::new(at, "invalid int literal".to_owned())),
            Token::Name(name) => match name.as_str() {
                "true" => Literal::Bool(true),
                "false" => Literal::Bool(false),
                "null" => Literal::Null,
                "in" => {
                    return Err(self.issue(&format!("mismatched input 'in' expecting {OPERAND}")));
                }
                _ => {
                    self.advance();
                    return self.name_or_call(at, name);
                }
            },
            Token::Symbol("(") => {
                self.advance();
                let inner = self.expression()?;
                self.expect(")")?;
                return Ok(inner);
            }
            Token::Symbol("[") => {
                self.advance();
                return self.list(at);
            }
            Token::Symbol("{") => {
                self.advance();
                return self.map(at);
            }
            // A leading dot names the root container, where all names are.
            Token::Symbol(".") => {
                self.advance();
                self.deepen()?;
                let named = self.primary()?;
                self.depth -= 1;
                return Ok(named);
            }
            _ => {
                return Err(self.issue(&format!(
                    "mismatched input '{}' expecting {OPERAND}",
                    self.shown()
                )));
            }
        };

        self.advance();
        Ok(Node::new(at, Expr::Literal(literal)))
    }

    fn name_or_call(&mut self, at: usize, name: String) -> Parsed {
        let paren = self.at();
        if !self.take("(") {
            return Ok(Node::new(at, Expr::Name(name)));
        }

        let args = self.arguments(")")?;
        if name == "has" && args.len() == 1 {
            return match args.into_iter().next() {
                Some(Node {
                    expr: Expr::Select { operand, field, .. },
                    ..
                }) => Ok(Node::new(paren, Expr::Has { operand, field })),
                _ => Err(Issue::new(
                    paren,
                    "invalid argument to has() macro".to_owned(),
                )),
            };
        }

        Ok(Node::new(
            paren,
            Expr::Call {
                function: name,
                is_method: false,
                args,
            },
        ))
    }

    fn list(&mut self, at: usize) -> Parsed {
        let mut items = Vec::new();
        while !self.take("]") {
            let is_optional = self.take("?");
            let value = self.expression()?;
            items.push(Item { value, is_optional });
            if !self.take(",") {
                self.expect("]")?;
                break;
            }
        }
        Ok(Node::new(at, Expr::List(items)))
    }

    fn map(&mut self, at: usize) -> Parsed {
        let mut entries = Vec::new();
        while !self.take("}") {
            let is_optional = self.take("?");
            let key = self.expression()?;
            self.expect(":")?;
            let value = self.expression()?;
            entries.push(Entry {
                key,
                value,
                is_optional,
            });
            if !self.take(",") {
                self.expect("}")?;
                break;
            }
        }
        Ok(Node::new(at, Expr::Map(entries)))
    }
}

fn method(
    mut target: Node,
    function: String,
    mut args: Vec<Node>,
    at: usize,
    place: Place,
) -> Parsed {
    let mut named = Macro::named(&function, args.len());
    if place == Place::DeviceSelector
        && matches!(&target.expr, Expr::Name(name) if name == "cel")
        && function == "bind"
        && args.len() == 3
    {
        target = args.remove(1);
        named = Some((Macro::Bind, 1));
    }

    let Some((macro_, variables)) = named else {
        args.insert(0, target);
        return Ok(Node::new(
            at,
            Expr::Call {
                function,
                is_method: true,
                args,
            },
        ));
    };

    let rest = args.split_off(variables);
    let variables = args.into_iter().map(|arg| match arg.expr {
        Expr::Name(name) => Ok(name),
        _ => Err(Issue::new(
            arg.at,
            "argument must be a simple name".to_owned(),
        )),
    });
    let variables = variables.collect::<Result<_, _>>()?;
    Ok(Node::new(
        at,
        Expr::Macro {
            macro_,
            target: Box::new(target),
            variables,
            args: rest,
        },
    ))
}

/// The type that `package.name` stands for, such as `google.protobuf.Duration`.
fn qualified_type(package: &Node, name: &str) -> Option<&'static str> {
    TYPE_NAMES.into_iter().find(|known| {
        known.rsplit_once('.').is_some_and(|(prefix, last)| {
            last == name && type_name(package).as_deref() == Some(prefix)
        })
    })
}

/// `Object.spec` as the name of a type.
fn type_name(node: &Node) -> Option<String> {
    match &node.expr {
        Expr::Name(name) => Some(name.clone()),
        Expr::Select {
            operand,
            field,
            is_optional: false,
        } => Some(format!("{}.{field}", type_name(operand)?)),
        _ => None,
    }
}
