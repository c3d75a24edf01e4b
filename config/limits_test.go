package config_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/config"
)

func TestExcessiveTOMLIsRefusedBriefly(t *testing.T) {
	t.Parallel()
	const n = 1000
	deep := "a = " + strings.Repeat("{a=", n) + "1" + strings.Repeat("}", n)
	var unknown strings.Builder
	for i := range n {
		fmt.Fprintf(&unknown, "key%d = 1\n", i)
	}
	for name, c := range map[string]struct{ text, want string }{
		"inline tables":            {"\n" + deep, "f:2: tables and arrays are nested more than 8"},
		"arrays":                   {"a = " + strings.Repeat("[\n", n), "f:9: tables and arrays are nested"},
		"after a literal string":   {`b = 'x\'` + "\n" + deep, "f:2: tables and arrays"},
		"after a multiline string": {"b = \"\"\"\n'#\\\"\"\"\"\"\n" + deep, "f:3: tables and arrays"},
		"dotted key":               {strings.Repeat("a.", n) + "a = 1", "more than 8 dotted parts"},
		"quoted dotted key":        {strings.Repeat(`"a" . `, n) + "a = 1", "more than 8 dotted parts"},
		"dotted table":             {"[" + strings.Repeat("a.", n) + "a]", "more than 8 dotted parts"},
		"long key":                 {strings.Repeat("a", n) + " = 1", "a key is longer than 256"},
		"long table":               {"a = [1]\n['" + strings.Repeat("a", n) + "']", "f:2: a key is longer than 256"},
		"large file":               {strings.Repeat("\n", 300<<10), "the limit for TOML is 256 KiB"},
		"many unknown keys":        {unknown.String(), "980 more unknown keys"},
		"long value":               {"profile = '" + strings.Repeat("a", 100*n) + "'", "f:1: profile"},
	} {
		_, err := config.Parse("f", []byte(c.text))
		if err == nil || !strings.Contains(err.Error(), c.want) || len(err.Error()) > 2000 {
			t.Errorf("%s: got %.300v; want a short error with %q", name, err, c.want)
		}
	}
}

func TestLimitsIgnoreStringsAndComments(t *testing.T) {
	t.Parallel()
	noise := strings.Repeat("[{.", 100)
	text := fmt.Sprintf("name = 'n1' # %s it's\ndata_dir = \"/a\\\"%[1]s\"\n", noise)
	if _, err := config.Parse("f", []byte(text)); err != nil {
		t.Error(err)
	}
}
