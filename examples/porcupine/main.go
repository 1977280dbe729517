// Checks the files of `kontiki bench verify --porcupine DIR` with Porcupine, key by key.
//
// It exits with 0 if all are linearizable, with 1 if one is not, and with 2 if it cannot tell.
package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

const (
	formatVersion = 1
	timeoutPerKey = time.Minute
)

func main() {
	if len(os.Args) < 2 {
		fmt.Fprintln(os.Stderr, "usage: porcupine FILE...")
		os.Exit(2)
	}

	exitCode := 0
	for _, path := range os.Args[1:] {
		illegalKeys, err := check(path)
		switch {
		case err != nil:
			fmt.Fprintf(os.Stderr, "%s: %v\n", path, err)
			os.Exit(2)
		case len(illegalKeys) > 0:
			fmt.Printf("%s: NOT linearizable, in the keys %v\n", path, illegalKeys)
			exitCode = 1
		default:
			fmt.Printf("%s: linearizable\n", path)
		}
	}
	os.Exit(exitCode)
}

// check returns the keys whose steps have no legal order.
func check(path string) ([]int, error) {
	byKey, err := read(path)
	if err != nil {
		return nil, err
	}

	var illegalKeys []int
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		switch porcupine.CheckOperationsTimeout(model, byKey[key], timeoutPerKey) {
		case porcupine.Illegal:
			illegalKeys = append(illegalKeys, key)
		case porcupine.Unknown:
			return nil, fmt.Errorf("no verdict on key %d after %v", key, timeoutPerKey)
		}
	}
	return illegalKeys, nil
}

func read(path string) (map[int][]porcupine.Operation, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}

	var file struct {
		Version int    `json:"version"`
		Steps   []step `json:"steps"`
	}
	if err := json.Unmarshal(text, &file); err != nil {
		return nil, err
	}
	if file.Version != formatVersion || len(file.Steps) == 0 {
		return nil, errors.New("expected a file of `kontiki bench verify --porcupine`, in version 1")
	}

	byKey := map[int][]porcupine.Operation{}
	for _, s := range file.Steps {
		operation := porcupine.Operation{ClientId: s.Client, Input: s, Call: s.CallNs, Return: s.ReturnNs}
		byKey[s.Key] = append(byKey[s.Key], operation)
	}
	return byKey, nil
}
