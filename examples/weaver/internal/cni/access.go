package cni

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/overweave/overweave/examples/weaver/api"
	"github.com/overweave/overweave/examples/weaver/internal/accesskey"
	"github.com/overweave/overweave/fastdp/allow"
)

// The names of the lists in the configuration, and in CNI_ARGS.
const (
	fromKey, toKey = "allowFrom", "allowTo"
	fromArg, toArg = "WEAVE_ALLOW_FROM", "WEAVE_ALLOW_TO"
)

// accessRules returns the lists for a request. data is the configuration that c was parsed from, and args is CNI_ARGS,
// whose lists replace the network's lists. Only the network's lists may have rules that can never match.
func (c *config) accessRules(data []byte, args string) (from, to string, err error) {
	if err := cmp.Or(checkListKeys(data), checkListArgs(args)); err != nil {
		return "", "", invalid("%v", err)
	}
	values := parseArgs(args)
	if err := allow.CheckNewText(values[fromArg], values[toArg]); err != nil {
		return "", "", invalid("CNI_ARGS: %v", err)
	}

	choose := func(key string, text *string, arg string) (string, error) {
		if value, given := values[arg]; given {
			key, text = arg, &value
		}
		if text == nil {
			return "", nil
		}
		list, err := allow.Parse(*text)
		if err != nil {
			return "", invalid("%s: %v", key, err)
		}
		return list.String(), nil
	}
	if from, err = choose(fromKey, c.AllowFrom, fromArg); err != nil {
		return "", "", err
	}
	to, err = choose(toKey, c.AllowTo, toArg)
	return from, to, err
}

// checkListKeys refuses the keys of a configuration that are meant as lists, but would be ignored.
func checkListKeys(data []byte) error {
	var top map[string]any
	if err := json.Unmarshal(data, &top); err != nil {
		return err
	}
	delete(top, "prevResult")
	for _, valid := range []string{fromKey, toKey} {
		before := len(top)
		maps.DeleteFunc(top, func(key string, _ any) bool { return strings.EqualFold(key, valid) }) // as package json matches keys
		if before-len(top) > 1 {
			return fmt.Errorf("the key %s appears more than once", valid)
		}
	}
	const remedy = "write " + fromKey + " or " + toKey + " beside the key type, or pass " + fromArg + " or " + toArg + " in CNI_ARGS"
	return accesskey.Check("key", slices.Values(appendKeys(nil, top)), remedy)
}

// appendKeys appends the keys of all objects in a JSON value, such as args, runtimeConfig and a pod's annotations.
func appendKeys(keys []string, value any) []string {
	switch value := value.(type) {
	case []any:
		for _, element := range value {
			keys = appendKeys(keys, element)
		}
	case map[string]any:
		if key, ok := value["key"].(string); ok { // an element of args.cni.labels
			keys = append(keys, key)
		}
		for key, element := range value {
			keys = appendKeys(append(keys, key), element)
		}
	}
	return keys
}

// checkListArgs refuses the parts of CNI_ARGS that are meant as lists, but would be ignored.
func checkListArgs(args string) error {
	var keys []string
	var list string // the previous key, if it is the key of a list
	for pair := range strings.SplitSeq(args, ";") {
		key, _, hasValue := strings.Cut(pair, "=")
		isList := key == fromArg || key == toArg
		switch {
		case isList && slices.Contains(keys, key):
			return fmt.Errorf("%s appears more than once; separate rules with commas", key)
		case list != "" && !hasValue && strings.TrimSpace(key) != "":
			return fmt.Errorf("%s: a semicolon ends the list before %.100q; separate rules with commas", list, key)
		}
		keys, list = append(keys, key), ""
		if isList {
			list = key
		}
	}
	return accesskey.Check("argument", slices.Values(keys), "write "+fromArg+" or "+toArg, fromArg, toArg)
}

// printWarnings writes the warnings about an attachment to standard error, which most runtimes log.
func printWarnings(att api.Attachment) {
	for _, warning := range att.Warnings {
		fmt.Fprintln(os.Stderr, "WARNING:", warning)
	}
}
