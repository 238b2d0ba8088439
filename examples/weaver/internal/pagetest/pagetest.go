// Package pagetest generates the reference pages of the manual, and checks that they are up to date.
package pagetest

import (
	"flag"
	"os"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, "rewrite the generated pages of the manual")

// CheckPage fails the test unless the file at path contains the given page. With the test flag -update,
// it writes the file instead.
func CheckPage(t testing.TB, path, page string) {
	t.Helper()
	page = "<!-- Generated from the code by \"make docs\". Do not edit. -->\n\n" + page
	check(t, path, page)
}

// CheckSection is like [CheckPage] for a page of which only one section is generated. Two comments in the
// file mark that section.
func CheckSection(t testing.TB, path, section string) {
	t.Helper()
	const begin = "<!-- Generated from the code by \"make docs\". Do not edit this section. -->\n\n"
	const end = "\n<!-- End of the generated section. -->\n"

	stored, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	before, rest, _ := strings.Cut(string(stored), begin)
	_, after, ok := strings.Cut(rest, end)
	if !ok {
		t.Fatalf("%s has no generated section", path)
	}

	check(t, path, before+begin+section+end+after)
}

func check(t testing.TB, path, page string) {
	t.Helper()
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

// TableRow returns a row of a Markdown table. Cells that start with a backquote are code.
func TableRow(cells ...string) string {
	row := "|"
	for _, cell := range cells {
		if !strings.HasPrefix(cell, "`") {
			cell = cellEscaper.Replace(cell)
		}
		row += " " + cell + " |"
	}
	return row + "\n"
}

// TableHeader returns the first two lines of a Markdown table.
func TableHeader(titles ...string) string {
	return TableRow(titles...) + "|" + strings.Repeat(" --- |", len(titles)) + "\n"
}
