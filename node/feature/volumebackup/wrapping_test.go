package volumebackup

import (
	"maps"
	"strings"
	"testing"
)

func TestMigrationNamesTheOnlyNodeThatCanUnlock(t *testing.T) {
	holder := keyNode{keyReport{Command: true, Secrets: []string{"a"}}, true, true}
	nodes := keyNodes{"n1": holder, "n2": holder}
	var r repository
	for only, ids := range map[bool]map[string]string{true: {"n1": "a"}, false: {"n1": "a", "n2": "a"}} {
		r.SecretIDs = ids
		if got := r.keyProblems(nodes, false); len(got) != 1 || strings.Contains(got[0].Action, "only n1") != only {
			t.Errorf("%v: got %+v", ids, got)
		}
	}
}

func TestWrappingFollowsTheKeyCommands(t *testing.T) {
	type ids = map[string]string
	with := func(secrets ...string) keyNode {
		return keyNode{keyReport{Command: true, Secrets: secrets}, true, true}
	}
	without, offline, silent := keyNode{online: true, reported: true}, keyNode{reported: true}, keyNode{online: true}
	failing := keyNode{keyReport{Command: true, Error: "failed"}, true, true}
	for name, c := range map[string]struct {
		nodes      keyNodes
		have, want ids
		locked     bool
	}{
		"one command is enough":    {keyNodes{"n1": with("a"), "n2": without, "n3": failing}, nil, ids{"n1": "a"}, false},
		"different secrets":        {keyNodes{"n1": with("a"), "n2": with("b")}, ids{"n1": "a"}, ids{"n1": "a", "n2": "b"}, false},
		"a changed secret":         {keyNodes{"n1": with("b", "a")}, ids{"n1": "a"}, ids{"n1": "b"}, false},
		"a wrong secret":           {keyNodes{"n1": with("b")}, ids{"n1": "a"}, ids{"n1": "b"}, true},
		"an offline node":          {keyNodes{"n1": offline, "n2": without}, ids{"n1": "a"}, ids{"n1": "a"}, true},
		"a new leader":             {keyNodes{"n1": silent}, ids{"n1": "a"}, ids{"n1": "a"}, false},
		"a failing command":        {keyNodes{"n1": failing}, ids{"n1": "a"}, ids{"n1": "a"}, true},
		"a removed node":           {keyNodes{"n1": with("a")}, ids{"n1": "a", "n2": "b"}, ids{"n1": "a"}, false},
		"the last secret is ended": {keyNodes{"n1": with("", "a"), "n2": without}, ids{"n1": "a"}, nil, false},
		"another secret may come":  {keyNodes{"n1": with("", "a"), "n2": failing}, ids{"n1": "a"}, ids{"n1": "a"}, false},
	} {
		if got := c.nodes.wanted(c.have); !maps.Equal(got, c.want) {
			t.Errorf("%s: got %v, want %v", name, got, c.want)
		}
		if why := c.nodes.whyLocked(c.have); c.have != nil && (why != "") != c.locked {
			t.Errorf("%s: locked because %q", name, why)
		}
	}
}
