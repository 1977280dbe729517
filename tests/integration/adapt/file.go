package main

import (
	"bytes"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"path/filepath"
	"strings"
)

var positions = token.NewFileSet()

// A file is Go source that is edited in place, so that its lines keep their numbers.
type file struct {
	name   string
	text   []byte
	syntax *ast.File
	isShim bool
}

// A declaration is a function, or one member of a group of imports, types, variables or constants.
type declaration struct {
	ast.Node
	kind token.Token
	// Of a method, TYPE.NAME. Of an import, its path.
	name string
}

func readFile(path string) *file {
	f := &file{name: filepath.Base(path), text: must(os.ReadFile(path))}
	f.parse()
	return f
}

func (f *file) parse() {
	f.syntax = must(parser.ParseFile(positions, f.name, f.text, parser.SkipObjectResolution))
}

func (f *file) slice(from, to token.Pos) []byte {
	return f.text[from-f.syntax.FileStart : to-f.syntax.FileStart]
}

func (f *file) blank(node ast.Node) {
	blank(f.slice(node.Pos(), node.End()))
}

// replaceBody reports false if the block has no line that is long enough for the statement.
func (f *file) replaceBody(block *ast.BlockStmt, statement string) bool {
	body := f.slice(block.Lbrace+1, block.Rbrace)
	blank(body)

	at := bytes.Index(body, bytes.Repeat([]byte(" "), len(statement)))
	if at >= 0 {
		copy(body[at:], statement)
	}
	return at >= 0
}

func blank(text []byte) {
	for i := range text {
		if text[i] != '\n' {
			text[i] = ' '
		}
	}
}

func (f *file) declarations() (all []declaration) {
	for _, node := range f.syntax.Decls {
		switch node := node.(type) {
		case *ast.FuncDecl:
			all = append(all, declaration{node, token.FUNC, functionName(node)})
		case *ast.GenDecl:
			for _, spec := range node.Specs {
				member := declaration{spec, node.Tok, specName(spec)}
				if !node.Lparen.IsValid() {
					member.Node = node
				}
				all = append(all, member)
			}
		}
	}
	return all
}

func functionName(function *ast.FuncDecl) string {
	if function.Recv == nil {
		return function.Name.Name
	}
	return strings.TrimPrefix(types.ExprString(function.Recv.List[0].Type), "*") + "." + function.Name.Name
}

func specName(spec ast.Spec) string {
	switch spec := spec.(type) {
	case *ast.ImportSpec:
		return strings.Trim(spec.Path.Value, `"`)
	case *ast.TypeSpec:
		return spec.Name.Name
	default:
		return spec.(*ast.ValueSpec).Names[0].Name
	}
}

// keepConstants blanks all but the constants, and the imports that those use.
func (f *file) keepConstants() {
	var constants []byte
	for _, d := range f.declarations() {
		if d.kind == token.CONST {
			constants = append(constants, f.slice(d.Pos(), d.End())...)
		} else if d.kind != token.IMPORT {
			f.blank(d)
		}
	}

	// Imports come first in a file.
	for i, d := range f.declarations()[:len(f.syntax.Imports)] {
		name := filepath.Base(d.name)
		if alias := f.syntax.Imports[i].Name; alias != nil {
			name = alias.Name
		}
		if !bytes.Contains(constants, []byte(name+".")) {
			f.blank(d)
		}
	}

	// A directive without its declaration is an error.
	f.text = bytes.ReplaceAll(f.text, []byte("//go:"), []byte("//"))
	f.parse()
}
