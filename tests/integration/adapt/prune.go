package main

import (
	"go/ast"
	"go/importer"
	"go/types"
	"io"
	"log"
	"os"
	"slices"
	"strings"
)

// A test that takes a branch that does not compile must not pass.
const droppedBranch = `panic("DROPPED")`

func (t *tree) compileImports() {
	slices.Sort(t.imports)
	arguments := []string{"-export", "-deps", "-f", "{{.ImportPath}} {{.Export}}"}

	exports := map[string]string{}
	for line := range strings.Lines(goList(append(arguments, slices.Compact(t.imports)...)...)) {
		path, export, _ := strings.Cut(strings.TrimSpace(line), " ")
		exports[path] = export
	}

	open := func(path string) (io.ReadCloser, error) { return os.Open(exports[path]) }
	t.compiled = importer.ForCompiler(positions, "gc", open)
}

// Import makes the tree a types.Importer.
func (t *tree) Import(path string) (*types.Package, error) {
	if rest, isAdapted := strings.CutPrefix(path, adaptedPrefix); isAdapted {
		return t.prune(t.packages[upstreamPrefix+rest]), nil
	}
	return t.compiled.Import(path)
}

// prune blanks what does not compile, in a package and in its external tests.
func (t *tree) prune(p *pkg) *types.Package {
	if p.types != nil {
		return p.types
	}

	var internal, external []*file
	for _, f := range p.files {
		if strings.HasSuffix(f.syntax.Name.Name, "_test") {
			external = append(external, f)
		} else {
			internal = append(internal, f)
		}
	}

	p.types = t.pruneFiles(p, adaptedPath(p.path), internal)
	t.pruneFiles(p, p.path+"_test", external)
	return p.types
}

func (t *tree) pruneFiles(p *pkg, path string, files []*file) *types.Package {
	for {
		var syntax []*ast.File
		for _, f := range files {
			syntax = append(syntax, f.syntax)
		}

		var errors []types.Error
		config := types.Config{Importer: t, Error: func(err error) { errors = append(errors, err.(types.Error)) }}
		checked, _ := config.Check(path, positions, syntax, nil)
		if len(errors) == 0 {
			return checked
		}

		hasChanged := false
		for _, f := range files {
			if p.dropErrors(f, errors) {
				f.parse()
				hasChanged = true
			}
		}
		if !hasChanged {
			log.Fatalf("%s: %v", p.path, errors[0])
		}
	}
}

// dropErrors blanks the declarations that have errors, or only the body of an `if` where the error is in one.
func (p *pkg) dropErrors(f *file, errors []types.Error) (hasChanged bool) {
	for _, d := range f.declarations() {
		at := slices.IndexFunc(errors, func(err types.Error) bool { return contains(d, err) })
		if at < 0 {
			continue
		}
		err := errors[at]
		if f.isShim {
			log.Fatalf("the shim for %s: %v", p.path, err)
		}

		hasChanged = true
		if branch := innermostBranch(d.Node, err); branch == nil || !f.replaceBody(branch, droppedBranch) {
			p.dropped[d.name] = strings.Join(strings.Fields(err.Msg), " ")
			f.blank(d)
		}
	}
	return hasChanged
}

func innermostBranch(root ast.Node, err types.Error) (body *ast.BlockStmt) {
	for node := range ast.Preorder(root) {
		if branch, isBranch := node.(*ast.IfStmt); isBranch && contains(branch.Body, err) {
			body = branch.Body
		}
	}
	return body
}

func contains(node ast.Node, err types.Error) bool {
	return node.Pos() <= err.Pos && err.Pos < node.End()
}

// droppedTests gives for each the complaint at the start of its chain of missing declarations.
func (p *pkg) droppedTests() map[string]string {
	tests := map[string]string{}
	for name, reason := range p.dropped {
		for reason != "" && strings.HasPrefix(name, "Test") {
			tests[name] = reason
			reason = p.dropped[strings.TrimPrefix(reason, "undefined: ")]
		}
	}
	return tests
}
