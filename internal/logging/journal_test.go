package logging

import (
	"bufio"
	"fmt"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

// TestJournal checks that entries have a priority instead of a timestamp only when they go to
// systemd's journal.
func TestJournal(t *testing.T) {
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	defer w.Close()
	old := os.Stderr
	os.Stderr = w
	defer func() { os.Stderr = old }()
	var st unix.Stat_t
	if err := unix.Fstat(int(w.Fd()), &st); err != nil {
		t.Fatal(err)
	}
	lines := bufio.NewReader(r)
	for _, c := range []struct{ stream, want string }{
		{fmt.Sprintf("%d:%d", st.Dev, st.Ino), "<4>warn\tlate\t{\"by\": 2}\n"},
		{"1:2", ""},
	} {
		t.Setenv("JOURNAL_STREAM", c.stream)
		l, err := New("info", "console")
		if err != nil {
			t.Fatal(err)
		}
		l.Sugar().Warnw("late", "by", 2)
		got, err := lines.ReadString('\n')
		if err != nil {
			t.Fatal(err)
		}
		if c.want != "" && got != c.want || c.want == "" && got[0] != '2' {
			t.Errorf("%s: %q", c.stream, got)
		}
	}
}
