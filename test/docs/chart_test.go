package docs

import (
	"fmt"
	"html"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

// chartedRow matches a row of the table of volumes in results.md, up to its first ratio.
var chartedRow = regexp.MustCompile(`(?m)^\| (.+, depth \d+) \| (\d+\.\d\d) \|`)

// TestResultsChart checks that the chart in results.md shows the figures of its table.
func TestResultsChart(t *testing.T) {
	const left, top, rowHeight, unit = 240, 44, 28, 110
	rows := chartedRow.FindAllStringSubmatch(read(t, filepath.Join(root, "docs/results.md")), -1)
	if len(rows) == 0 {
		t.Fatal("results.md has no table of volumes")
	}
	bottom := top + rowHeight*len(rows)
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" width="720" height="%d" font-family="sans-serif" font-size="13">
<rect width="100%%" height="100%%" fill="#fff"/>
<text x="12" y="24" font-weight="bold">IOPS of one replica, relative to tgtd with direct I/O</text>
`, bottom+28)
	for i, row := range rows {
		ratio, err := strconv.ParseFloat(row[2], 64)
		if err != nil {
			t.Fatal(err)
		}
		y := top + i*rowHeight
		fmt.Fprintf(&b, `<text x="12" y="%d">%s</text><rect x="%d" y="%d" width="%.0f" height="20" fill="#3b7dd8"/>`+"\n",
			y+15, html.EscapeString(row[1]), left, y, ratio*unit)
	}
	for times := range 5 {
		fmt.Fprintf(&b, `<path d="M%d %dV%d" stroke="#999"/><text x="%[1]d" y="%[4]d" text-anchor="middle">%d×</text>`+"\n",
			left+times*unit, top-6, bottom, bottom+16, times)
	}
	checkGenerated(t, filepath.Join(root, "docs/images/volumes.svg"), b.String()+"</svg>\n")
}
