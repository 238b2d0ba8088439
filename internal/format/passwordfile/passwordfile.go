// Package passwordfile reads and writes files that hold the passwords of a cluster.
package passwordfile

import (
	"errors"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/overweave/overweave/crypto/pake"
	"github.com/overweave/overweave/internal/format/textfile"
)

const (
	// Marker is the first line of a file whose other lines are passwords or comments. In such a file, a
	// line that starts with a double quote is a Go string literal.
	Marker = "# keyring"
	// MaxSize is the size limit of the file in bytes.
	MaxSize = 4 << 10

	maxListed = pake.MaxPasswords - 2 // leaves room for Contents.Former
)

// ErrAmbiguous explains Contents.Ambiguous.
var ErrAmbiguous = fmt.Errorf("it has several lines, but looks like one document or wrapped key; "+
	"to make each line a password, add the first line %q", Marker)

// Contents is a parsed password file.
type Contents struct {
	// Listed holds the passwords, of which there is at least one. The first is for dialling.
	Listed []string
	// Former holds the passwords that Weave Net takes from the same file, unless they are in Listed.
	Former []string
	// Ambiguous is true if several lines of text were taken as one password.
	Ambiguous bool
	// Unmarked is true if the lines were taken as separate passwords although the marker is missing.
	Unmarked bool
	// Terminated is true if the file ends with a newline, so that its last line is complete.
	Terminated bool
}

// Keyring returns all passwords that the mesh has to accept, beginning with Listed.
func (c Contents) Keyring() [][]byte { return Bytes(slices.Concat(c.Listed, c.Former)) }

// Bytes converts passwords for package mesh.
func Bytes(passwords []string) (ring [][]byte) {
	for _, p := range passwords {
		ring = append(ring, []byte(p))
	}
	return ring
}

func (c *Contents) addFormer(password string) {
	if !slices.Contains(c.Listed, password) && !slices.Contains(c.Former, password) {
		c.Former = append(c.Former, password)
	}
}

// A File is the location of the file of --password-file.
//
// The file has one password per line. Weave Net takes a whole Kubernetes Secret as one password, and it
// may hold anything, such as a PEM block whose first line is public knowledge. Splitting such a file would
// admit attackers, so a file that looks like a single document is split only if it starts with the marker.
type File struct {
	Path string
	// Secret is true for a mounted Kubernetes Secret. Weave Net gets the Secret from an environment
	// variable, so to Weave Net even a trailing newline is part of the password.
	Secret bool
}

// Read reads the file, which may be a pipe. An empty name or file is an error, since it would turn
// encryption off.
func (f File) Read() (Contents, error) { return f.read(textfile.Read) }

// ReadAgain is like Read, but never waits for a pipe.
func (f File) ReadAgain() (Contents, error) { return f.read(textfile.ReadRegular) }

func (f File) read(read func(string, int) ([]byte, error)) (c Contents, err error) {
	if strings.TrimSpace(f.Path) == "" {
		return c, errors.New("the file name is empty")
	}
	text, err := read(f.Path, MaxSize)
	if err != nil {
		return c, err
	}
	if c, err = Parse(string(text)); err != nil {
		return c, fmt.Errorf("%s %w", f.Path, err)
	}
	if f.Secret {
		raw, err := os.ReadFile(f.Path)
		if err != nil {
			return c, err
		}
		if len(raw) > 0 {
			c.addFormer(string(raw))
		}
	}
	return c, nil
}

// Parse parses the text of a file, whose lines end in "\n". Empty lines and duplicates are skipped.
func Parse(text string) (c Contents, err error) {
	whole := strings.TrimRight(text, "\n")
	c.Terminated = whole != text
	lines := slices.DeleteFunc(strings.Split(whole, "\n"), func(line string) bool { return strings.TrimSpace(line) == "" })
	marked := len(lines) > 0 && isMarker(lines[0])
	if marked {
		lines = lines[1:]
	}
	hasText := len(lines) > 0
	if marked {
		lines = slices.DeleteFunc(lines, comment.MatchString)
	}
	switch {
	case len(lines) == 0 && hasText:
		return c, errors.New(`has only comments; put double quotes around a password that starts with "#"`)
	case len(lines) == 0:
		return c, errors.New("is empty")
	case !marked && !strings.Contains(whole, "\n"), !marked && (!isText(whole) || isDocument(lines)):
		c.Listed, c.Ambiguous = []string{whole}, len(lines) > 1 && isText(whole)
		return c, nil
	}
	for i, line := range lines {
		if marked && strings.HasPrefix(line, `"`) {
			if line, err = strconv.Unquote(strings.TrimSpace(line)); err != nil || line == "" {
				return c, fmt.Errorf("has invalid quotes around password %d", i+1)
			}
		}
		if !slices.Contains(c.Listed, line) {
			c.Listed = append(c.Listed, line)
		}
	}
	switch {
	case len(c.Listed) > maxListed && marked:
		return c, fmt.Errorf("has %d passwords; the limit is %d", len(c.Listed), maxListed)
	case len(c.Listed) > maxListed: // a long secret with line breaks
		c.Listed = []string{whole}
	}
	c.addFormer(whole)
	c.Unmarked = !marked && len(c.Listed) > 1
	return c, nil
}

func isMarker(line string) bool {
	return strings.EqualFold(strings.Join(strings.Fields(line), ""), strings.ReplaceAll(Marker, " ", ""))
}

func isText(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, func(r rune) bool { return unicode.IsControl(r) && !unicode.IsSpace(r) })
}

var (
	// comment matches a comment below the marker. The other styles need a space, because base64 can start with "//".
	comment = regexp.MustCompile(`^[\s\p{Zs}\x{FEFF}]*(#|(;+|//)(\s|$))`)
	// publicLine matches comments, PEM armour, section headers, markup and settings such as "key=value".
	publicLine = regexp.MustCompile(`^\s*(#|;|//|--|==|\[|[{}<]|\$[A-Z_]+;|[\w.-]+(=[^=]|: ))`)
	// wrappedKey matches base64 or hex at the widths of the usual tools, with a last line that is too short
	// to be safe as a password.
	wrappedKey = regexp.MustCompile(`^(([\w+/-]{60}|[\w+/-]{64}|[\w+/-]{76})\n)+[\w+/=-]{1,15}$`)
)

// isDocument reports whether the lines seem to belong together, so that some of them could be guessed.
func isDocument(lines []string) bool {
	return slices.ContainsFunc(lines, publicLine.MatchString) || wrappedKey.MatchString(strings.Join(lines, "\n"))
}

// Format returns the text of a file with the given passwords. It omits the marker if it can, so that a file
// with one password still works for Weave Net, as in --password "$(cat FILE)".
func Format(passwords []string) string {
	if p := passwords[0]; len(passwords) == 1 && survives(p+"\n", p) {
		return p + "\n"
	}
	text := Marker + "\n"
	for _, p := range passwords {
		if !survives(Marker+"\n"+p+"\n", p) {
			p = strconv.QuoteToASCII(p)
		}
		text += p + "\n"
	}
	return text
}

// survives reports whether reading a file with the given text yields exactly one given password.
func survives(text, password string) bool {
	decoded, err := textfile.ReadAll(strings.NewReader(text), MaxSize)
	if err != nil || !isText(text) || strings.Contains(password, "\n") {
		return false
	}
	c, err := Parse(string(decoded))
	return err == nil && slices.Equal(c.Listed, []string{password})
}
