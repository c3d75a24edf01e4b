package verbs

import (
	"strings"
	"testing"
	"time"
)

func TestSelfHealingDelayNeedsAUnit(t *testing.T) {
	t.Parallel()
	var f periodFlag
	if err := f.Set("20"); err == nil || !strings.Contains(err.Error(), "such as 20s") {
		t.Errorf("got %v, want an error with an example", err)
	}
	if err := f.Set("2d"); err != nil || time.Duration(f).Hours() != 48 {
		t.Errorf("2d is parsed as %v, %v", f.String(), err)
	}
}
