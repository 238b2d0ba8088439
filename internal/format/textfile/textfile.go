// Package textfile reads text that people write: configuration files, passwords and standard input.
//
// Every function takes a size limit and returns the text without a byte-order mark and with "\n"
// line endings, converted from UTF-16 if a mark says so. Bytes in a legacy character set are
// passed through. Errors name the cause, and the path if there is one.
package textfile

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"syscall"
	"time"
)

const (
	// writerTimeout is how long Read waits for a process to open a named pipe for writing.
	writerTimeout = 300 * time.Millisecond
	// pipeTimeout is how long the writer may take in total. It leaves a command such as
	// <(vault kv get ...) enough time for a network request.
	pipeTimeout = 10 * time.Second
)

// ErrTooLarge is wrapped by the error for input that exceeds the size limit.
var ErrTooLarge = errors.New("too large")

// Read returns the text of a file of at most limit bytes. The file may be a pipe, such as
// /dev/stdin or a shell's process substitution, if its writer finishes within 10 seconds.
func Read(path string, limit int) ([]byte, error) { return read(path, limit, true) }

// ReadRegular is like [Read], but it rejects pipes and devices other than the null device, so it
// never waits. Use it for files that are read repeatedly.
func ReadRegular(path string, limit int) ([]byte, error) { return read(path, limit, false) }

func read(path string, limit int, streams bool) ([]byte, error) {
	text, err := openAndRead(path, limit, streams)
	if err == nil {
		return text, nil
	}
	if inner, ok := errors.AsType[*fs.PathError](err); ok {
		err = inner.Err
	}
	return nil, &fs.PathError{Op: "read", Path: path, Err: err}
}

func openAndRead(path string, limit int, streams bool) ([]byte, error) {
	info, err := os.Stat(path)
	if err != nil {
		return nil, err
	}
	if err := checkType(info, streams); err != nil {
		return nil, err
	}
	// Without O_NONBLOCK, opening a named pipe blocks until a writer appears.
	f, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	_ = f.SetReadDeadline(time.Now().Add(pipeTimeout)) // regular files do not support deadlines
	text, err := ReadAll(f, limit)
	if info.Mode()&fs.ModeNamedPipe != 0 {
		// A pipe reads as empty until its writer has opened it.
		for end := time.Now().Add(writerTimeout); err == nil && len(text) == 0; text, err = ReadAll(f, limit) {
			if time.Now().After(end) {
				return nil, errors.New("is a pipe, and no process writes to it")
			}
			time.Sleep(writerTimeout / 10)
		}
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, fmt.Errorf("input did not end within %s", pipeTimeout)
	}
	return text, err
}

func checkType(info fs.FileInfo, streams bool) error {
	switch mode := info.Mode(); {
	case mode.IsDir():
		return errors.New("is a directory, not a file")
	case mode&fs.ModeSocket != 0:
		return errors.New("is a socket, not a file")
	case mode.IsRegular(), streams:
		return nil
	case mode&fs.ModeNamedPipe != 0:
		return errors.New("is a pipe, not a regular file")
	}
	if null, err := os.Stat(os.DevNull); err == nil && os.SameFile(info, null) {
		return nil
	}
	return errors.New("is a device, not a regular file")
}

// ReadAll returns the text that r yields, which must end within limit bytes. It has no timeout.
func ReadAll(r io.Reader, limit int) ([]byte, error) {
	tooLarge := fmt.Errorf("%w: the limit is %s", ErrTooLarge, formatSize(limit))

	// Without this check, polling an oversized file would read up to the limit each time.
	if f, ok := r.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && info.Size() > int64(limit) {
			return nil, tooLarge
		}
	}

	raw, err := io.ReadAll(io.LimitReader(r, int64(limit)+1))
	if len(raw) > limit {
		return nil, tooLarge
	}
	if err != nil {
		return nil, err
	}
	return decode(raw)
}

func formatSize(n int) string {
	switch {
	case n >= 1<<20 && n%(1<<20) == 0:
		return fmt.Sprintf("%d MiB", n>>20)
	case n >= 1<<10 && n%(1<<10) == 0:
		return fmt.Sprintf("%d KiB", n>>10)
	}
	return fmt.Sprintf("%d bytes", n)
}
