package lockprog

import (
	"fmt"
	"strings"
	"testing"
)

// A seed always produces the same program, and a few programs cover all lock behaviors.
func TestPrograms(t *testing.T) {
	var all strings.Builder
	for seed := range uint64(20) {
		var text [2]string
		for i := range text {
			p, err := New(seed, 120)
			if err != nil {
				t.Fatal(err)
			}
			for j, s := range p.Steps {
				text[i] += fmt.Sprintf("%v -> %v\n", s, p.Ours[j])
			}
		}
		if text[0] != text[1] {
			t.Fatalf("seed %d generates a different program the second time", seed)
		}
		all.WriteString(text[0])
	}

	for _, what := range []string{
		"granted", "would wait", "deadlock", "cancelled", "unlocked", "demoted", "value not valid", "other mode",
		`granted "value`, "is in the way of",
		"refused: invalid", "refused: another operation", "refused: no such lock", "refused: the orphaned",
		"adopt", "exit", "purge", "quecvt", "expedite", "headque", "noorder", "nodlckwt", "forceunlock", "ivvalblk",
	} {
		if !strings.Contains(all.String(), what) {
			t.Errorf("no program produces %q", what)
		}
	}
}
