package bugreport

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestUntrustedFiles checks that another host controls neither the paths in the archive nor the
// terminal of the person who reads it.
func TestUntrustedFiles(t *testing.T) {
	var b bytes.Buffer
	require.NoError(t, Write(&b, map[string]Files{"..": {"../\u202elog.txt": []byte("a\x1b[2J\n")}}))
	zip, err := gzip.NewReader(&b)
	require.NoError(t, err)
	archive := tar.NewReader(zip)
	header, err := archive.Next()
	require.NoError(t, err)
	require.Equal(t, "host/..__u202elog.txt", header.Name)
	data, err := io.ReadAll(archive)
	require.NoError(t, err)
	require.Equal(t, `a\x1b[2J`+"\n", string(data))
}
