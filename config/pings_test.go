package config

import (
	"strings"
	"testing"
	"time"
)

// A file from the first release may configure pings so rare that a failover is unsafe. The file is
// still accepted, and its values are capped.
func TestPings(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		text              string
		interval, timeout time.Duration
		note              string // a substring of the note
	}{
		{"", time.Second, time.Second, ""},
		{"nop_interval = \"200ms\"\nnop_timeout = \"500ms\"", 200 * time.Millisecond, 500 * time.Millisecond, ""},
		{"nop_interval = \"1m\"", time.Second, time.Second, "iscsi.nop_interval = 1m0s is too long and is capped at 1s"},
		{"nop_interval = \"5s\"\nnop_timeout = \"10s\"", time.Second, time.Second,
			"iscsi.nop_interval = 5s, iscsi.nop_timeout = 10s"},
	} {
		cfg, err := Parse("clusterd.toml", []byte("name = \"n1\"\n[iscsi]\n"+c.text+"\n"))
		if err != nil {
			t.Errorf("%q: %v", c.text, err)
			continue
		}
		i, o, note := cfg.ISCSI.Pings()
		if i != c.interval || o != c.timeout || !strings.Contains(note, c.note) || c.note == "" && note != "" {
			t.Errorf("%q: pinged every %v, reset after %v: %q", c.text, i, o, note)
		}
	}
}
