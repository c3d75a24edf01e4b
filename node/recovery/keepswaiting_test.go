package recovery

import "testing"

func TestOnlyNamedReplicasAreGivenUp(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		dead, givenUp []string
		want          bool
	}{
		"a dead replica":               {dead: []string{"c"}, want: true},
		"the repetition of a request":  {givenUp: []string{"c"}, want: true},
		"a waiting replica that hangs": {dead: []string{"c"}, givenUp: []string{"a"}},
		"a plain forced promotion":     {},
	} {
		if got := (States{Waiting: []string{"a", "b"}, Dead: c.dead}).KeepsWaiting(c.givenUp); got != c.want {
			t.Errorf("%s: got %v", name, got)
		}
	}
}
