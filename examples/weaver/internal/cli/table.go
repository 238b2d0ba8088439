package cli

import (
	"cmp"
	"strings"
	"unicode/utf8"
)

// A cell is one field of a table. Its text must be escaped already.
type cell struct {
	text   string
	colour colour
}

// table formats rows below a header, with a dash in each empty cell. It aligns the columns itself,
// because text/tabwriter counts colour sequences as text.
func table(header []string, rows [][]cell, p painter) string {
	var titles []cell
	for _, title := range header {
		titles = append(titles, cell{title, bold})
	}
	rows = append([][]cell{titles}, rows...)

	widths := make([]int, len(header))
	for _, row := range rows {
		for column := range header {
			widths[column] = max(widths[column], utf8.RuneCountInString(row[column].text))
		}
	}

	var b strings.Builder
	for _, row := range rows {
		var line string
		for column, width := range widths {
			text := cmp.Or(row[column].text, "-")
			padding := width - utf8.RuneCountInString(text) + 2
			line += p.paint(row[column].colour, text) + strings.Repeat(" ", padding)
		}
		b.WriteString(strings.TrimRight(line, " ") + "\n")
	}
	return b.String()
}
