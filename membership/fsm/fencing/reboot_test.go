package fencing

import "testing"

// CountedGone finds the text that GoneText writes to the history.
func TestAKernelThatWasReplacedIsRemembered(t *testing.T) {
	h := []Record{
		{Event: EventFenced, Node: "n1", Evidence: &Evidence{Method: Rejoin, Output: GoneText("a", "b")}},
		{Event: EventAdmit, Node: "n1", Text: GoneText("b", "c")},
		{Event: EventAdmit, Node: "n2", Text: GoneText("x", "y")},
		{Event: EventAdmit, Node: "n1", Text: "proved clean: no gfs2 mounts"},
	}
	for boot, want := range map[string]bool{"a": true, "b": true, "c": false, "x": false, "": false} {
		if got := CountedGone(h, "n1", boot); got != want {
			t.Errorf("kernel %q of n1 counts as gone: %v", boot, got)
		}
	}
	if !BootedAnew(h[1].Text) || BootedAnew(h[3].Text) {
		t.Error("the reason of an admission is not understood")
	}
}
