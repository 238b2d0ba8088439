//go:build importers

package main

import (
	"debug/buildinfo"
	"fmt"
	"go/doc/comment"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"text/tabwriter"

	"github.com/stretchr/testify/require"
)

// frontPages lists the packages whose comment begins with a program and its output. TestFrontPages in
// examples/readme checks the layout of the same pages in the quick tier.
var frontPages = []struct {
	pkg    string
	kernel []string // the values of lab.Feature that the program needs
}{
	{pkg: "mesh"},
	{pkg: "ipam"},
	{pkg: "dns"},
	{pkg: "sleeve"},
	{pkg: "fastdp", kernel: []string{"openvswitch", "esp"}},
	{pkg: "odp", kernel: []string{"openvswitch"}},
	{pkg: "crypto"},
	{pkg: "crypto/pake"},
}

// testFrontPages does what a new user does: it copies the program from a package's front page into a
// new module, and runs it. It logs what each program costs.
func testFrontPages(t *testing.T, w *workspace, m *mirror) {
	sandbox := filepath.Join(t.TempDir(), "sandbox")
	_, err := run(w.root, nil, "go", "build", "-o", sandbox, "./internal/lab/sandbox")
	require.NoError(t, err)

	var report strings.Builder
	table := tabwriter.NewWriter(&report, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "package\tlines\tlinked modules, with the SDK\tbinary")

	for _, page := range frontPages {
		t.Run(page.pkg, func(t *testing.T) {
			p := newProject(t, m)
			p.run("get", sdk+"@main")

			// The page comes from the downloaded SDK, because the working tree may differ from HEAD.
			dir := p.run("list", "-m", "-f", "{{.Dir}}", sdk)
			program, want := readFrontPage(t, filepath.Join(dir, page.pkg, "doc.go"))
			require.NoError(t, os.WriteFile(filepath.Join(p.dir, "main.go"), []byte(program), 0o644))

			// The Makefile turns off inlining and debug information, which would understate the size.
			binary := filepath.Join(p.dir, "program")
			p.run("mod", "tidy")
			p.run("build", "-gcflags=all=", "-o", binary, ".")

			got, err := run(p.dir, nil, sandbox, append([]string{binary}, page.kernel...)...)
			require.NoError(t, err, "%s", got)
			require.Equal(t, strings.TrimSpace(want), got)

			info, err := buildinfo.ReadFile(binary)
			require.NoError(t, err)
			stat, err := os.Stat(binary)
			require.NoError(t, err)
			fmt.Fprintf(table, "%s\t%d\t%d\t%.1f MB\n", page.pkg, strings.Count(program, "\n"), len(info.Deps), float64(stat.Size())/1e6)
		})
	}

	require.NoError(t, table.Flush())
	t.Log("\n" + report.String())
}

// readFrontPage returns the first two code blocks of a file's package comment.
func readFrontPage(t *testing.T, name string) (program, output string) {
	file, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.PackageClauseOnly|parser.ParseComments)
	require.NoError(t, err)

	var blocks []string
	for _, block := range new(comment.Parser).Parse(file.Doc.Text()).Content {
		if code, ok := block.(*comment.Code); ok {
			blocks = append(blocks, code.Text)
		}
	}
	require.GreaterOrEqual(t, len(blocks), 2, "the page lacks a program or its output")
	return blocks[0], blocks[1]
}
