package targetname

import "testing"

func TestNames(t *testing.T) {
	t.Parallel()
	const iqn = "iqn.2026-11.example:demo.prod.db"
	for name, want := range map[string]struct{ matches, createdAs bool }{
		iqn:            {true, true},
		"Prod.DB":      {true, true},
		"db":           {true, false},
		"demo.prod.db": {true, false},
		"b":            {},
		"prod":         {},
		"":             {},
	} {
		if got := Matches(name, iqn); got != want.matches {
			t.Errorf("Matches(%q) = %v", name, got)
		}
		if got := CreatedAs(name, "Demo", iqn); got != want.createdAs {
			t.Errorf("CreatedAs(%q) = %v", name, got)
		}
	}
}
