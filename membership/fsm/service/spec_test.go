package service

import "testing"

func TestContradictoryConstraints(t *testing.T) {
	t.Parallel()
	for name, s := range map[string]Spec{
		"with and exclusive":  {Name: "b", With: "a", Exclusive: true},
		"with and apart from": {Name: "b", With: "a", Apart: []string{"a"}},
	} {
		if s.validateLimits() == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}
