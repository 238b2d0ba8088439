//go:build linux

package readme

import (
	"go/doc/comment"
	"go/format"
	"go/parser"
	"go/token"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// frontPages lists the packages whose comment begins with a program. "make test-importers" runs these
// programs, and has the same list in internal/tools/workspace.
var frontPages = []string{"mesh", "ipam", "dns", "sleeve", "fastdp", "odp", "crypto", "crypto/pake"}

// maxProgramLines keeps a program on the reader's first screen. Blank lines count.
const maxProgramLines = 29

// TestFrontPages checks that each front page begins with a short program that compiles.
func TestFrontPages(t *testing.T) {
	files := map[string]string{}
	for _, pkg := range frontPages {
		t.Run(pkg, func(t *testing.T) {
			program := frontProgram(t, pkg)
			files[pkg+"/main.go"] = program

			require.True(t, strings.HasPrefix(program, "package main\n"), "the first code block is not a program")
			require.Contains(t, program, "\nfunc main() {\n") // only the linker would miss it
			require.Contains(t, program, `"github.com/overweave/overweave/`+pkg, "the program imports neither the package nor a package below it")
			require.LessOrEqual(t, strings.Count(program, "\n"), maxProgramLines, "the program has too many lines")

			formatted, err := format.Source([]byte(program))
			require.NoError(t, err)
			require.Equal(t, string(formatted), program, "not formatted")
		})
	}

	// Linking would take seconds, and "go list -export" only compiles.
	goWithFiles(t, files, "list", "-export")
}

// frontProgram checks the layout of the beginning of a package comment, and returns its program.
func frontProgram(t *testing.T, pkg string) string {
	file, err := parser.ParseFile(token.NewFileSet(), "../../"+pkg+"/doc.go", nil, parser.PackageClauseOnly|parser.ParseComments)
	require.NoError(t, err)
	blocks := new(comment.Parser).Parse(file.Doc.Text()).Content

	const layout = `the page must begin with a summary, an introduction, a program, a paragraph that ends in "prints:", and the output`
	want := []comment.Block{&comment.Paragraph{}, &comment.Paragraph{}, &comment.Code{}, &comment.Paragraph{}, &comment.Code{}}
	require.GreaterOrEqual(t, len(blocks), len(want), layout)
	for i, block := range want {
		require.IsType(t, block, blocks[i], layout)
	}

	caption := new(comment.Printer).Text(&comment.Doc{Content: blocks[3:4]})
	require.Regexp(t, `prints:\n$`, string(caption), layout)

	return blocks[2].(*comment.Code).Text
}
