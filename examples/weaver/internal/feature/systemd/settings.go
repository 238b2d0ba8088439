package systemd

import (
	"errors"
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/overweave/overweave/examples/weaver/internal/protection"
	"github.com/overweave/overweave/internal/format/textfile"
)

// heading precedes the variables that [Settings.With] adds.
const heading = `# Change these lines with "weaver set", or edit them and run: systemctl restart weaver`

// formerHeading is the heading in the files of release 0.7.
const formerHeading = `# Set by "weaver install". Repeat that command, or edit these lines and run: systemctl restart weaver`

// Settings is the content of an environment file.
type Settings struct {
	// Flags are the words of WEAVER_FLAGS.
	Flags []string
	// Peers are the words of PEERS.
	Peers []string
	// Env holds all other variables, in the form NAME=value.
	Env []string
	// Password is the line that sets WEAVE_PASSWORD, or "".
	Password string
	// Lab is the line that sets WEAVER_INSECURE, or "".
	Lab string
	// Rest is the text of the file without the variables that configure the daemon. It holds the
	// administrator's comments and other variables, such as DOCKER_HOST.
	Rest string
}

// ReadSettings reads an environment file. A missing file has no settings.
func ReadSettings(path string) (Settings, error) {
	text, err := textfile.ReadRegular(path, maxEnvironmentFile)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Settings{}, err
	}
	return ParseSettings(string(text)), nil
}

// ParseSettings parses the text of an environment file. It skips the lines that systemd would skip.
func ParseSettings(text string) (s Settings) {
	for text != "" {
		statement, _ := checkStatement(text, map[string]bool{})
		text = text[min(len(statement)+1, len(text)):]
		s.add(statement)
	}
	if strings.TrimSpace(s.Rest) == "" {
		s.Rest = ""
	}
	return s
}

// add adds a line of the file, or an assignment that spans several lines.
func (s *Settings) add(statement string) {
	if statement == heading || statement == formerHeading {
		return
	}
	m := assignment.FindStringSubmatch(statement)
	if m == nil || isComment(statement) {
		s.Rest += statement + "\n"
		return
	}

	name := strings.Trim(m[1], " \t")
	value := unquote(m[2], m[3])
	switch name {
	case "WEAVER_FLAGS":
		s.Flags = splitWords(value)
	case "PEERS":
		s.Peers = splitWords(value)
	case passwordVariable:
		s.Password = statement + "\n"
		s.Env = append(s.Env, name+"="+value)
	case protection.LabVariable:
		s.Lab = statement + "\n"
		s.Env = append(s.Env, name+"="+value)
	default:
		s.Rest += statement + "\n"
		s.Env = append(s.Env, name+"="+value)
	}
}

// OtherVariables returns the variables that a unit sets outside its settings file at path, in the form
// NAME=value. env and files are the unit's Environment= and EnvironmentFile=. It reports whether they
// include flags or peers.
func OtherVariables(path, env string, files []string) (list []string, hasOptions bool) {
	list = splitWords(env)
	hasOptions = slices.ContainsFunc(list, func(v string) bool {
		return strings.HasPrefix(v, "WEAVER_FLAGS=") || strings.HasPrefix(v, "PEERS=")
	})

	for _, file := range files {
		if file == path {
			continue
		}
		s, _ := ReadSettings(file) // systemd cannot read it either
		list = append(list, s.Env...)
		hasOptions = hasOptions || len(s.Flags) > 0 || len(s.Peers) > 0
	}

	return list, hasOptions
}

// PasswordValue returns the value of WEAVE_PASSWORD, or "".
func (s Settings) PasswordValue() string { return valuesOf(s.Env)[passwordVariable] }

// WithoutPassword returns the settings without WEAVE_PASSWORD.
func (s Settings) WithoutPassword() Settings {
	s.Password = ""
	s.Env = without(s.Env, passwordVariable)
	return s
}

// WithLab returns the settings with WEAVER_INSECURE=1, or without that variable.
func (s Settings) WithLab(on bool) Settings {
	s.Lab = ""
	s.Env = without(s.Env, protection.LabVariable)
	if on {
		s.add(protection.LabVariable + "=1")
	}
	return s
}

func without(env []string, name string) []string {
	return slices.DeleteFunc(slices.Clone(env), func(v string) bool { return strings.HasPrefix(v, name+"=") })
}

// Variables returns the values of the variables that have no counterpart among the daemon's flags.
func (s Settings) Variables() map[string]string { return valuesOf(s.WithoutPassword().Env) }

// valuesOf indexes variables of the form NAME=value. As in systemd, the last assignment counts.
func valuesOf(env []string) map[string]string {
	values := map[string]string{}
	for _, variable := range env {
		name, value, _ := strings.Cut(variable, "=")
		values[name] = value
	}
	return values
}

// With returns the text of an environment file that has the given flags and peers.
// It fails if [CheckEnvironmentFile] would reject the result.
func (s Settings) With(flags, peers []string) (string, error) {
	for _, word := range slices.Concat(flags, peers) {
		if !utf8.ValidString(word) || strings.ContainsFunc(word, unicode.IsControl) {
			return "", fmt.Errorf("systemd cannot pass %q to the daemon; avoid control characters and invalid UTF-8", word)
		}
	}
	text := fmt.Sprintf("%s%s%s%s\nWEAVER_FLAGS=%s\nPEERS=%s\n", s.Rest, s.Password, s.Lab, heading, quoteWords(flags), quoteWords(peers))
	if len(text) > maxEnvironmentFile {
		return "", fmt.Errorf("the settings are longer than %d bytes", maxEnvironmentFile)
	}
	if problems := checkEnvironment([]byte(text)); len(problems) > 0 {
		return "", fmt.Errorf(`%s; "weaver check-env" shows the line`, problems[0].text)
	}
	return text, nil
}

// systemd removes quotes and backslashes twice: when it reads the file, and again when it splits a
// variable into the words of the command line. These expressions match the syntax of both steps.
var (
	quotedString  = regexp.MustCompile(`(?s)'[^']*'|"(?:[^"\\]|\\.)*"`)
	escapeInQuote = regexp.MustCompile("\\\\(?:\n|([\"\\\\`$]))")
	escapeOutside = regexp.MustCompile(`\\(?:\n|(.))`)
	needsEscape   = regexp.MustCompile("[\"\\\\`$]")
	needsQuotes   = regexp.MustCompile(`[ '"\\]|^$`)
)

// quoteWords returns the value of a variable that systemd expands to the given words.
func quoteWords(words []string) string {
	words = slices.Clone(words)
	for i, word := range words {
		if needsQuotes.MatchString(word) {
			words[i] = "'" + strings.NewReplacer(`\`, `\\`, `'`, `\'`).Replace(word) + "'"
		}
	}
	return `"` + needsEscape.ReplaceAllString(strings.Join(words, " "), `\$0`) + `"`
}

// unquote returns the value of a variable, given the quoted part of its assignment and the rest.
func unquote(quoted, rest string) string {
	var value strings.Builder
	for _, s := range quotedString.FindAllString(quoted, -1) {
		inner := s[1 : len(s)-1]
		if s[0] == '"' {
			inner = escapeInQuote.ReplaceAllString(inner, "$1")
		}
		value.WriteString(inner)
	}

	// systemd drops the white space at the end of a value, unless it is quoted or escaped.
	trimmed := strings.TrimRight(rest, " \t\r")
	backslashes := len(trimmed) - len(strings.TrimRight(trimmed, `\`))
	if backslashes%2 == 1 && len(trimmed) < len(rest) {
		trimmed = rest[:len(trimmed)+1]
	}

	return value.String() + escapeOutside.ReplaceAllString(trimmed, "$1")
}

// splitWords splits the value of a variable as systemd does for $NAME in a command line.
func splitWords(value string) (words []string) {
	var word strings.Builder
	var quote rune
	var inWord, escaped bool
	for _, r := range value {
		if quote == 0 && !escaped && strings.ContainsRune(" \t\r\n", r) {
			if inWord {
				words = append(words, word.String())
			}
			word.Reset()
			inWord = false
			continue
		}
		inWord = true
		switch {
		case escaped:
			word.WriteRune(r)
			escaped = false
		case r == '\\':
			escaped = true
		case quote == 0 && (r == '\'' || r == '"'):
			quote = r
		case quote != 0 && r == quote:
			quote = 0
		default:
			word.WriteRune(r)
		}
	}
	if inWord {
		words = append(words, word.String())
	}
	return words
}
