package textfile

import (
	"bytes"
	"errors"
	"fmt"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// decode converts raw text to UTF-8 with "\n" line endings.
func decode(raw []byte) ([]byte, error) {
	// A UTF-8 decoder in place of Nop would alter passwords in Latin-1.
	text, _, err := transform.Bytes(unicode.BOMOverride(transform.Nop), raw)
	if err != nil {
		return nil, err
	}

	// The library silently replaces invalid UTF-16 with U+FFFD, which would alter a password.
	converted := !bytes.HasSuffix(raw, text)
	if converted && bytes.Contains(text, []byte("\uFFFD")) {
		return nil, errors.New("is damaged UTF-16 text; save it as UTF-8")
	}

	text = normalizeLines(text)
	if before, _, found := bytes.Cut(text, []byte{0}); found {
		line := 1 + bytes.Count(before, []byte("\n"))
		return nil, fmt.Errorf("is binary, compressed or in an unsupported encoding: line %d contains a NUL byte; save it as UTF-8 text", line)
	}
	return text, nil
}

// normalizeLines converts CRLF and CR to LF in place. It removes byte-order marks from the start of
// every line, because concatenating files leaves them there.
func normalizeLines(text []byte) []byte {
	bom := []byte("\uFEFF")
	if bytes.IndexByte(text, '\r') < 0 && !bytes.Contains(text, bom) {
		return text
	}
	out := text[:0]
	for len(text) > 0 {
		for bytes.HasPrefix(text, bom) {
			text = text[len(bom):]
		}
		end := bytes.IndexAny(text, "\r\n")
		if end < 0 {
			return append(out, text...)
		}
		next := end + 1
		if bytes.HasPrefix(text[end:], []byte("\r\n")) {
			next++
		}
		out, text = append(append(out, text[:end]...), '\n'), text[next:]
	}
	return out
}
