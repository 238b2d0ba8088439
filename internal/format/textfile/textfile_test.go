package textfile

import (
	"bytes"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
)

func TestEncodings(t *testing.T) {
	for raw, want := range map[string]string{
		"":                              "",
		"name ü":                        "name ü",
		"\xef\xbb\xbfa\n\xef\xbb\xbfb":  "a\nb",
		"a\r\nb\rc\n\r\n":               "a\nb\nc\n\n",
		"\xff\xfen\x00\xfc\x00":         "nü",
		"\xfe\xff\x00n\x00\xfc":         "nü",
		"\xff\xfen\x00\r\x00\n\x00":     "n\n",
		"\xff\xfe=\xd8\x00\xde":         "😀",
		"\xef\xbb\xbf\xfc after a mark": "\xfc after a mark",
		"\ufeffa\ufffd":                 "a\ufffd",
		"\xfcmlaut in Latin-1":          "\xfcmlaut in Latin-1",
	} {
		text, err := ReadAll(strings.NewReader(raw), 100)
		require.NoError(t, err, "%q", raw)
		require.Equal(t, want, string(text), "%q", raw)
	}
}

func TestRejectedText(t *testing.T) {
	for name, c := range map[string]struct{ raw, want string }{
		"half a UTF-16 character": {"\xff\xfen\x00a", "damaged UTF-16"},
		"unpaired surrogates":     {"\xff\xfe\x00\xdc\x00\xdc", "damaged UTF-16"},
		"UTF-16LE without a mark": {"n\x00a\x00", "unsupported encoding"},
		"UTF-16BE without a mark": {"\x00n\x00a", "unsupported encoding"},
		"UTF-32LE":                {"\xff\xfe\x00\x00n\x00\x00\x00", "unsupported encoding"},
		"UTF-32BE":                {"\x00\x00\xfe\xff\x00\x00\x00n", "unsupported encoding"},
		"NUL":                     {"one\ntwo\x00", "line 2 contains a NUL byte"},
		"gzip":                    {"\x1f\x8b\x08\x00", "compressed"},
		"oversized":               {strings.Repeat("a", 1025), "too large: the limit is 1 KiB"},
	} {
		_, err := ReadAll(strings.NewReader(c.raw), 1024)
		require.ErrorContains(t, err, c.want, name)
	}

	_, err := ReadAll(io.MultiReader(strings.NewReader("a"), iotest.ErrReader(io.ErrUnexpectedEOF)), 10)
	require.ErrorIs(t, err, io.ErrUnexpectedEOF)
}

func TestFiles(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	_, err := Read(path, 4)
	require.ErrorIs(t, err, fs.ErrNotExist)
	_, err = Read(dir, 4)
	require.EqualError(t, err, "read "+dir+": is a directory, not a file")

	require.NoError(t, os.WriteFile(path, []byte("ab\r\n"), 0o600))
	text, err := ReadRegular(path, 4)
	require.NoError(t, err)
	require.Equal(t, "ab\n", string(text))
	_, err = Read(path, 3)
	require.ErrorIs(t, err, ErrTooLarge)
}

// Random text survives being saved as Windows PowerShell saves it.
func TestRoundTrip(t *testing.T) {
	random, alphabet := rand.New(rand.NewPCG(1, 2)), []rune("a ü\n語😀")
	for range 100 {
		runes := make([]rune, random.IntN(2000))
		for i := range runes {
			runes[i] = alphabet[random.IntN(len(alphabet))]
		}
		raw := []byte{0xff, 0xfe}
		for _, unit := range utf16.Encode([]rune(strings.ReplaceAll(string(runes), "\n", "\r\n"))) {
			raw = append(raw, byte(unit), byte(unit>>8))
		}
		text, err := ReadAll(iotest.HalfReader(bytes.NewReader(raw)), len(raw))
		require.NoError(t, err)
		require.Equal(t, string(runes), string(text))
	}
}

func FuzzReadAll(f *testing.F) {
	f.Add([]byte("\xff\xfe=\xd8\x00\xde"))
	f.Add([]byte("\xef\xbb\xbfname\r\n"))
	f.Fuzz(func(t *testing.T, raw []byte) {
		text, _ := ReadAll(bytes.NewReader(raw), 1024)
		require.False(t, bytes.ContainsAny(text, "\r\x00") || bytes.HasPrefix(text, []byte("\uFEFF")), "%q", text)
	})
}
