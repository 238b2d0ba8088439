package main

import (
	"errors"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// ifExceptions lists the files that still have if headers with side effects, and their number.
const ifExceptions = "internal/tools/workspace/ifheaders.txt"

// checkIfHeaders fails if the header of an if statement hides a side effect, which readers easily
// overlook. A file in ifExceptions must have exactly the listed number of such headers, so that a
// corrected header leaves no room for a new header.
func (w *workspace) checkIfHeaders() error {
	allowed, err := readCounts(filepath.Join(w.root, ifExceptions))
	if err != nil {
		return err
	}
	found, err := w.findIfHeaders()
	if err != nil {
		return err
	}
	var errs []error
	for _, name := range slices.Sorted(maps.Keys(found)) {
		if len(found[name]) <= allowed[name] {
			continue
		}
		for _, line := range found[name] {
			errs = append(errs, fmt.Errorf("%s:%d: side effect in an if header; move it to its own line", name, line))
		}
	}
	for _, name := range slices.Sorted(maps.Keys(allowed)) {
		switch count := len(found[name]); {
		case count == 0:
			errs = append(errs, fmt.Errorf("%s is outdated; remove %s", ifExceptions, name))
		case count < allowed[name]:
			errs = append(errs, fmt.Errorf("%s is outdated; lower the count of %s to %d", ifExceptions, name, count))
		}
	}
	return errors.Join(errs...)
}

// readCounts reads lines that consist of a file name and a number. Lines that start with # are comments.
func readCounts(path string) (map[string]int, error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	counts := map[string]int{}
	for line := range strings.Lines(string(data)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		var name string
		var count int
		if _, err := fmt.Sscanln(line, &name, &count); err != nil {
			return nil, fmt.Errorf("parse %q in %s: %w", line, path, err)
		}
		counts[name] = count
	}
	return counts, nil
}

// findIfHeaders returns the line numbers of the if headers with side effects, by file name. It reads
// every Go file that git does not ignore, whatever its build tags.
func (w *workspace) findIfHeaders() (map[string][]int, error) {
	names, err := run(w.root, nil, "git", "ls-files", "--cached", "--others", "--exclude-standard", "*.go")
	if err != nil {
		return nil, err
	}
	found := map[string][]int{}
	for name := range strings.SplitSeq(names, "\n") {
		positions := token.NewFileSet()
		file, err := parser.ParseFile(positions, filepath.Join(w.root, name), nil, parser.SkipObjectResolution)
		if errors.Is(err, fs.ErrNotExist) {
			continue // git lists a deleted file until the deletion is staged
		}
		if err != nil {
			return nil, err
		}
		for node := range ast.Preorder(file) {
			if s, ok := node.(*ast.IfStmt); ok && hidesSideEffect(s) {
				found[name] = append(found[name], positions.Position(s.Pos()).Line)
			}
		}
	}
	return found, nil
}

// hidesSideEffect reports whether the header begins with a bare call or a change of existing state.
// Declaring a variable and taking an error are idiomatic, and do not count.
func hidesSideEffect(s *ast.IfStmt) bool {
	switch init := s.Init.(type) {
	case nil:
		return false
	case *ast.AssignStmt:
		return init.Tok != token.DEFINE && !isErrorVariable(init.Lhs[len(init.Lhs)-1])
	}
	return true
}

// isErrorVariable goes by the name, because loading types would require compiling every package.
func isErrorVariable(e ast.Expr) bool {
	id, ok := e.(*ast.Ident)
	return ok && (id.Name == "err" || strings.HasSuffix(id.Name, "Err"))
}
