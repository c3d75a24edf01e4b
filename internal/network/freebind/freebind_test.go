package freebind

import "testing"

func TestMissingAddress(t *testing.T) {
	t.Parallel()
	const absent = "203.0.113.77:0" // reserved for documentation
	l, err := Listen(t.Context(), absent)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	for addr, want := range map[string]bool{absent: true, "127.0.0.9:1": false, ":1": false, "[::]:1": false, "": false} {
		if got := Missing(t.Context(), addr); got != want {
			t.Errorf("Missing(%q) = %v", addr, got)
		}
	}
}
