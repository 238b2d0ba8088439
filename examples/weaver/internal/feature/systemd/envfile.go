package systemd

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/examples/weaver/internal/userinput"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	maxEnvironmentFile = 64 << 10
	byteOrderMark      = "\ufeff"
	passwordVariable   = "WEAVE_PASSWORD"
)

// variables are the variables of the environment file that configure the daemon.
var variables = []string{passwordVariable, "WEAVER_FLAGS", "PEERS", protection.LabVariable}

var (
	variableName = regexp.MustCompile(`^[A-Za-z_][A-Za-z0-9_]*$`)
	// lookalike matches names that were probably meant to be one of the variables. Other names, such
	// as GOMAXPROCS or DOCKER_HOST, are legitimate.
	lookalike = regexp.MustCompile(`(?i)^WEAV|PASS|PEER|FLAGS`)
	// assignment matches one statement in the syntax of EnvironmentFile=: quoted strings, which may span
	// lines, followed by unquoted text in which a backslash escapes the next character.
	assignment = regexp.MustCompile(`(?s)^([^=\n]*)=[ \t]*((?:(?:'[^']*'|"(?:[^"\\]|\\.)*")[ \t]*)*)((?:[^\\\n]|\\.)*)`)
	// comment matches the beginning of a comment after other text.
	comment = regexp.MustCompile(`[^\\][\t\pZ]#`)
	// setting matches a line that sets one of the variables, inside the value of another variable.
	setting = regexp.MustCompile(`\n[ \t]*(` + strings.Join(variables, "|") + `)[ \t]*=`)
)

// CheckEnvironmentFile returns an error for every setting in the file that would have no effect.
// systemd skips lines that it does not understand and starts the service anyway, so a mistake in the
// line of a protective flag would otherwise go unnoticed. A missing file is valid, but an empty
// file is not, because a full disk or a failed deployment leaves such a file. The errors never contain a value.
func CheckEnvironmentFile(path string) error {
	// textfile reports special and oversized files, but it also converts encodings, which systemd does not.
	if _, err := textfile.ReadRegular(path, maxEnvironmentFile); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	raw, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && len(bytes.Trim(raw, byteOrderMark+" \t\r\n")) == 0 {
		return fmt.Errorf("%s: the file is empty; restore it, or write a comment into it to use the defaults", path)
	}
	var errs []error
	for _, p := range checkEnvironment(raw) {
		errs = append(errs, fmt.Errorf("%s:%d: %s", path, p.line, p.text))
	}
	return errors.Join(errs...)
}

type problem struct {
	line int
	text string
}

func checkEnvironment(raw []byte) (problems []problem) {
	if bytes.IndexByte(raw, 0) >= 0 {
		return []problem{{1, "systemd cannot read UTF-16 or binary files; save the file as UTF-8"}}
	}
	text := strings.NewReplacer("\r\n", "\n", "\r", "\n").Replace(string(raw))
	seen := map[string]bool{}
	for line := 1; text != ""; {
		statement, mistake := checkStatement(text, seen)
		if mistake != "" {
			problems = append(problems, problem{line, mistake})
		}
		line += strings.Count(statement, "\n") + 1
		text = text[min(len(statement)+1, len(text)):]
	}
	return problems
}

// checkStatement returns the first statement of text, and describes its mistake if it has one.
// It adds the variable that the statement sets to seen.
func checkStatement(text string, seen map[string]bool) (statement, mistake string) {
	line, rest, _ := strings.Cut(text, "\n")
	content := strings.TrimSpace(strings.TrimPrefix(line, byteOrderMark))
	if content == "" || isComment(content) {
		if next, _, _ := strings.Cut(rest, "\n"); strings.HasSuffix(line, `\`) && strings.Contains(next, "=") && !isComment(next) {
			return line, "older versions of systemd continue this comment on the next line; remove the backslash"
		}
		return line, ""
	}
	m := assignment.FindStringSubmatch(text)
	if m == nil {
		return line, "systemd ignores this line; write NAME=value, or start a comment with #"
	}
	name := strings.Trim(m[1], " \t")
	mistake = checkAssignment(name, m[2], m[3], seen[name])
	seen[name] = true
	return m[0], mistake
}

func isComment(line string) bool { return strings.IndexAny(strings.TrimSpace(line), "#;") == 0 }

// checkAssignment describes the mistake in an assignment, or returns "". The value consists of a
// quoted part and the unquoted rest.
func checkAssignment(name, quoted, rest string, repeated bool) string {
	known := slices.Contains(variables, name)
	switch words := strings.Fields(name); {
	case strings.HasPrefix(name, byteOrderMark):
		return "systemd ignores a setting that follows a byte-order mark; save the file as UTF-8 without BOM"
	case len(words) > 1 && words[0] == "export":
		return `systemd ignores lines that start with "export"; remove that word`
	case userinput.Lookalike(name) != "":
		return "systemd ignores this line, because the text before = is not a variable name; it contains " + userinput.Lookalike(name)
	case !variableName.MatchString(name):
		return "systemd ignores this line, because the text before = is not a variable name"
	case !known && lookalike.MatchString(name):
		return fmt.Sprintf("unknown variable %s (valid: %s)", name, strings.Join(variables, ", "))
	case strings.HasPrefix(rest, `"`) || strings.HasPrefix(rest, "'"):
		return "the value of " + name + " lacks its closing quote"
	case setting.MatchString(quoted + rest):
		return "the value of " + name + " swallows the settings after it; check its quotes and backslashes"
	case !utf8.ValidString(quoted + rest):
		return "systemd rejects the value of " + name + "; save the file as UTF-8"
	case known && repeated:
		return name + " is set twice, and only the last value would count"
	case known && name != "WEAVE_PASSWORD" && endsInComment(quoted, rest): // a whole cluster may use such a password
		return "systemd takes the comment after " + name + " as part of the value; move it to a line of its own, or quote the whole value"
	}

	if err := checkWords(name, splitWords(unquote(quoted, rest))); err != nil {
		return fmt.Sprintf("in %s, %v", name, err)
	}
	return ""
}

// endsInComment reports whether a shell would take the end of a value for a comment.
func endsInComment(quoted, rest string) bool {
	// The expression for an assignment has consumed the spaces before the unquoted rest.
	afterSpace := strings.TrimRight(quoted, " \t") != quoted
	if strings.HasPrefix(rest, "# ") || (afterSpace && strings.HasPrefix(rest, "#")) {
		return true
	}
	return comment.MatchString(quotedString.ReplaceAllString(rest, "''"))
}

// checkWords finds the characters of pasted text that keep systemd from splitting a variable as intended.
func checkWords(name string, words []string) error {
	if name != "WEAVER_FLAGS" && name != "PEERS" {
		return nil
	}
	if err := userinput.CheckWords(words); err != nil {
		return err
	}

	// PEERS may hold flags too. Only the daemon can tell their values from peers.
	hasFlags := slices.ContainsFunc(words, func(word string) bool { return strings.HasPrefix(word, "-") })
	if name == "PEERS" && !hasFlags {
		return userinput.CheckPeers(strings.Join(words, " "))
	}
	return nil
}
