package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"
)

// Of three expired files and the new one, prune keeps Keep files, and always the new one.
func TestPrune(t *testing.T) {
	t.Parallel()
	for keep, wantOld := range map[int]int{-1: 0, 0: 0, 1: 0, 3: 2, 10: 3} {
		dir := t.TempDir()
		var files []old
		for i := range 3 {
			files = append(files, old{path: filepath.Join(dir, fmt.Sprint(i))})
			if err := os.WriteFile(files[i].path, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		if err := (&Files{Keep: keep}).prune(files, time.Now().Add(time.Hour)); err != nil {
			t.Fatal(err)
		}
		if left, err := os.ReadDir(dir); err != nil || len(left) != wantOld {
			t.Errorf("retain_min %d leaves %d old files, want %d: %v", keep, len(left), wantOld, err)
		}
	}
}
