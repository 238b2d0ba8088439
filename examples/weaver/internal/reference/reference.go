// Package reference keeps the generated pages of the manual in sync with the code. Only tests use it.
package reference

import (
	"flag"
	"os"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the generated pages of the manual")

// Check fails the test unless the file at path contains the given page. With the test flag -update,
// it writes the file instead.
func Check(t testing.TB, path, page string) {
	t.Helper()
	page = "<!-- Generated from the code by \"make docs\". Do not edit. -->\n\n" + page
	if *update {
		if err := os.WriteFile(path, []byte(page), 0o644); err != nil {
			t.Fatal(err)
		}
		return
	}
	stored, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if string(stored) != page {
		t.Fatalf("%s is out of date; run \"make docs\" in the repository's root to regenerate it", path)
	}
}

var cellEscaper = strings.NewReplacer("|", `\|`, "<", `\<`, "$", `\$`)

// Row returns a row of a Markdown table. Cells that start with a backquote are code.
func Row(cells ...string) string {
	row := "|"
	for _, cell := range cells {
		if !strings.HasPrefix(cell, "`") {
			cell = cellEscaper.Replace(cell)
		}
		row += " " + cell + " |"
	}
	return row + "\n"
}

// Header returns the first two lines of a Markdown table.
func Header(titles ...string) string {
	return Row(titles...) + "|" + strings.Repeat(" --- |", len(titles)) + "\n"
}
