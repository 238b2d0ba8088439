package backupfile

import (
	"bytes"
	"fmt"
	"regexp"
	"sort"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v3"
)

// searchedLines covers the input that the YAML parser reads ahead. It limits the search for an
// error to seven further runs of the parser.
const searchedLines = 127

var errorPrefix = regexp.MustCompile(`^yaml: (line \d+: )?`)

// locateSyntaxError names the line of an error in the text that the YAML parser has consumed.
//
// For wrong indentation, the parser names the start of the enclosing block, which can be thousands
// of lines earlier. The culprit is the first line up to which the text causes the same error.
func locateSyntaxError(text []byte, cause error) error {
	var ends []int
	size := 0
	for line := range bytes.Lines(text) {
		size += len(line)
		ends = append(ends, size)
	}

	skipped := max(0, len(ends)-searchedLines)
	ends = ends[skipped:]
	i := sort.Search(len(ends), func(i int) bool {
		err := yaml.Unmarshal(text[:ends[i]], new(yaml.Node))
		return err != nil && err.Error() == cause.Error()
	})

	const remedy = "check the indentation, the brackets and the quotes"
	startsEarlier := i == 0 && skipped > 0
	if startsEarlier || i == len(ends) {
		return fmt.Errorf("%.400s; %s", strings.TrimPrefix(cause.Error(), "yaml: "), remedy)
	}

	// Some mistakes show only in the next line.
	lines := bytes.Split(text[:ends[i]], []byte("\n"))
	for number := skipped + i + 1; number >= max(1, skipped+i); number-- {
		if mistake := pastingMistake(string(lines[number-1])); mistake != "" {
			return errorAt(number, "invalid YAML: %s", mistake)
		}
	}
	return errorAt(skipped+i+1, "invalid YAML: %s; %s", errorPrefix.ReplaceAllString(cause.Error(), ""), remedy)
}

// pastingMistake describes what an editor or a web page has left in a line, or returns "".
func pastingMistake(line string) string {
	content := strings.TrimLeft(line, " ")
	switch {
	case strings.HasPrefix(content, "```"):
		return "a Markdown code fence; remove the lines with ```"
	case strings.HasPrefix(content, "//"):
		return "a comment must start with # instead of //"
	case strings.HasPrefix(content, "\t"):
		return "a tab in the indentation; use spaces"
	}

	// Any character may occur in quotes and in comments.
	if end := strings.IndexAny(content, `"'#`); end >= 0 {
		content = content[:end]
	}
	for _, r := range content {
		if r != ' ' && unicode.Is(unicode.Zs, r) {
			return fmt.Sprintf("a no-break or other special space (%U); use an ordinary space", r)
		}
	}
	return ""
}
