package main

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCheckIfHeaders(t *testing.T) {
	const rejected = "a.go:3: side effect"
	for _, c := range []struct{ name, code, exceptions, want string }{
		{name: "condition", code: "if f() {}"},
		{name: "declaration", code: "if v, ok := m[k]; ok {}"},
		{name: "error", code: "if n, err = f(); err != nil {}"},
		{name: "named error", code: "if closeErr = f(); closeErr != nil {}"},
		{name: "call", code: "if delete(m, k); ok {}", want: rejected},
		{name: "assignment", code: "if s.n = f(); ok {}", want: rejected},
		{name: "increment", code: "if n++; ok {}", want: rejected},
		{name: "else", code: "if ok {} else if n += 2; ok {}", want: rejected},
		{name: "listed", code: "if n++; ok {}", exceptions: "# comment\na.go 1\n"},
		{name: "more than listed", code: "if n++; ok { if n++; ok {} }", exceptions: "a.go 1\n", want: rejected},
		{name: "fewer than listed", code: "if n++; ok {}", exceptions: "a.go 2\n", want: "lower the count of a.go to 1"},
		{name: "deleted file", exceptions: "b.go 1\n", want: "remove b.go"},
		{name: "invalid list", exceptions: "a.go many\n", want: `parse "a.go many`},
	} {
		t.Run(c.name, func(t *testing.T) {
			w := &workspace{root: writeTree(t, map[string]string{
				"a.go":       "package a\nfunc _() {\n" + c.code + "\n}\n",
				ifExceptions: c.exceptions,
			})}
			_, err := run(w.root, nil, "git", "init")
			require.NoError(t, err)
			err = w.checkIfHeaders()
			if c.want == "" {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, c.want)
			}
		})
	}
}
