package main

import (
	"bytes"
	"go/build"
	"go/token"
	"go/types"
	"log"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

const (
	upstreamPrefix = "k8s.io/"
	outputDir      = "adapted"
	adaptedPrefix  = "k8s.io/on-kontiki/" + outputDir + "/"
)

var shimDirective = regexp.MustCompile(`(?m)^//shim:for (\S+)$`)

// A tree holds the packages that are adapted, by their upstream import paths.
type tree struct {
	packages map[string]*pkg
	shims    map[string][]*file
	// The packages whose tests are wanted.
	targets []string
	// The packages that are imported as they are.
	imports  []string
	compiled types.Importer
	// The directories of upstream's modules.
	modules map[string]string
}

type pkg struct {
	path      string
	sourceDir string
	files     []*file
	// For each declaration that was blanked, the compiler's complaint.
	dropped map[string]string
	types   *types.Package
}

func newTree(shims map[string][]*file, targets []string) *tree {
	return &tree{packages: map[string]*pkg{}, shims: shims, targets: targets, modules: map[string]string{}}
}

func readShims(dir string) map[string][]*file {
	shims := map[string][]*file{}
	for _, path := range must(filepath.Glob(dir + "/*/*.go")) {
		f := readFile(path)
		f.name = "shim_" + f.name
		f.isShim = true

		directive := shimDirective.FindSubmatch(f.text)
		if directive == nil {
			log.Fatalf("%s lacks a line //shim:for IMPORT-PATH", path)
		}
		target := string(directive[1])
		shims[target] = append(shims[target], f)
	}
	return shims
}

func adaptedPath(path string) string {
	return adaptedPrefix + strings.TrimPrefix(path, upstreamPrefix)
}

// load reads a package and all that it imports. A shim's declaration overrides upstream's of the same name.
func (t *tree) load(path string) {
	if t.packages[path] != nil {
		return
	}
	p := &pkg{path: path, sourceDir: t.sourceDir(path), dropped: map[string]string{}}
	t.packages[path] = p
	isWanted := func(name string) bool {
		return !strings.HasSuffix(name, "_test.go") || slices.Contains(t.targets, path)
	}

	overridden := map[string]bool{}
	for _, shim := range t.shims[path] {
		if isWanted(shim.name) {
			p.files = append(p.files, shim)
			for _, d := range shim.declarations() {
				overridden[d.name] = d.kind != token.IMPORT
			}
		}
	}

	for _, name := range must(filepath.Glob(p.sourceDir + "/*.go")) {
		if !isWanted(name) || !must(build.Default.MatchFile(filepath.Split(name))) {
			continue
		}
		f := readFile(name)
		p.files = append(p.files, f)

		if t.treatment(path) == constantsOnly {
			f.keepConstants()
		}
		for _, d := range f.declarations() {
			if overridden[d.name] {
				f.blank(d)
			}
		}
	}

	for _, f := range p.files {
		t.redirectImports(f)
	}
}

func (t *tree) redirectImports(f *file) {
	// From the last to the first, so that the positions of the others stay valid.
	for _, spec := range slices.Backward(f.syntax.Imports) {
		path := specName(spec)
		if t.treatment(path) == imported {
			t.imports = append(t.imports, path)
			continue
		}

		start := spec.Path.Pos() - f.syntax.FileStart
		rest := bytes.Replace(f.text[start:], []byte(path), []byte(adaptedPath(path)), 1)
		f.text = append(f.text[:start], rest...)
		t.load(path)
	}
	f.parse()
}

func (t *tree) sourceDir(path string) string {
	name, within, _ := strings.Cut(strings.TrimPrefix(path, upstreamPrefix), "/")
	if t.modules[name] == "" {
		// Unlike `go list -m`, this downloads the module.
		t.modules[name] = goList("-find", "-f", "{{.Module.Dir}}", path)
	}
	return filepath.Join(t.modules[name], within)
}

func (p *pkg) write() {
	dir := filepath.Join(outputDir, strings.TrimPrefix(p.path, upstreamPrefix))
	check(os.MkdirAll(dir, 0o755))
	for _, f := range p.files {
		check(os.WriteFile(filepath.Join(dir, f.name), f.text, 0o644))
	}
}
