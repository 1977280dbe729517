// Adapt copies upstream's test packages into ./adapted, points their imports to the shims, and blanks each
// declaration that then no longer compiles. Lines keep their numbers.
//
// It prints the tests that it has dropped as JSON: package, then test, then the compiler's first complaint.
//
// Usage: adapt SHIMS PACKAGE…, with the flags of `go build` in BUILD_FLAGS, one a line.
package main

import (
	"encoding/json"
	"log"
	"os"
	"os/exec"
	"slices"
	"strings"
)

func main() {
	targets := os.Args[2:]
	tree := newTree(readShims(os.Args[1]), targets)
	for _, path := range targets {
		tree.load(path)
	}
	tree.compileImports()

	check(os.RemoveAll(outputDir))
	for _, p := range tree.packages {
		tree.prune(p)
		p.write()
	}

	dropped := map[string]map[string]string{}
	for _, path := range targets {
		dropped[path] = tree.packages[path].droppedTests()
	}
	check(json.NewEncoder(os.Stdout).Encode(dropped))
}

func goList(arguments ...string) string {
	flags := strings.Split(os.Getenv("BUILD_FLAGS"), "\n")
	command := exec.Command("go", slices.Concat([]string{"list"}, flags, arguments)...)
	command.Stderr = os.Stderr
	return strings.TrimSpace(string(must(command.Output())))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
