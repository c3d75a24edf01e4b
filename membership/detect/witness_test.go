package detect

import (
	"slices"
	"testing"
	"time"
)

func TestDeaf(t *testing.T) {
	lost := []Lost{{Member: Member{Node: "n2"}}, {Member: Member{Node: "n3"}}, {Member: Member{Node: "n9"}}}
	for _, c := range []struct {
		voters []string
		want   bool
	}{{[]string{"n1"}, false}, {[]string{"n1", "n2", "n3"}, true}, {[]string{"n1", "n2", "n4"}, false},
		{[]string{"n1", "n2", "n3", "n4", "n5"}, false}, {[]string{"n1", "n2"}, true}} {
		if got := Deaf(lost, c.voters); got != c.want {
			t.Errorf("%v: %v", c.voters, got)
		}
	}
}

func TestWitnesses(t *testing.T) {
	var ms []Member
	for _, n := range []string{"n1", "n2", "n3", "n4", "n5", "n6"} {
		ms = append(ms, Member{Node: n})
	}
	if w := Witnesses("n5", "n1", ms, []string{"n5", "n2"}); !slices.Equal(w, []string{"n6", "n3", "n4"}) {
		t.Errorf("%v", w)
	}
	if w := Witnesses("n2", "n1", ms[:2], []string{"n2"}); len(w) != 0 {
		t.Errorf("%v", w)
	}
}

func TestJudge(t *testing.T) {
	cfg := Default(2 * time.Second)
	over := cfg.TTL + cfg.Margin
	long := time.Minute
	voters := []string{"n1", "n2", "n3"}
	for _, c := range []struct {
		name    string
		members int
		words   map[string]Reach
		silent  time.Duration
		led     time.Duration
		want    Verdict
	}{
		{"three members need no second witness", 3, map[string]Reach{"n2": Answers}, over, long, Verdict{Evict: true}},
		{"a second one lost it too", 5, map[string]Reach{"n2": Answers, "n4": Silent}, over, long, Verdict{Evict: true}},
		{"its control is gone, say others", 5, map[string]Reach{"n2": Refused}, over, long, Verdict{Evict: true}},
		{"nobody has said anything yet", 5, nil, over, long, Verdict{}},
		{"nobody ever says anything", 5, nil, over + cfg.TTL/2, long, Verdict{Evict: true}},
		{"the leader's own word and the node's are none", 5, map[string]Reach{"n1": Silent, "n5": Silent}, over, long, Verdict{}},
		{"one reaches it", 5, map[string]Reach{"n2": Answers}, over, long, Verdict{}},
		{"two reach it: the leader is deaf", 5, map[string]Reach{"n4": Answers, "n2": Answers}, over, long, Verdict{Yield: "n2"}},
		{"who has no vote cannot lead", 5, map[string]Reach{"n4": Answers, "n6": Answers}, over, long, Verdict{}},
		{"and then it is evicted", 5, map[string]Reach{"n4": Answers, "n6": Answers}, over + cfg.TTL/2, long,
			Verdict{Evict: true}},
		{"the next leader does not hear it either", 5, map[string]Reach{"n4": Answers, "n2": Answers}, over, cfg.TTL, Verdict{}},
		{"and ends it", 5, map[string]Reach{"n4": Answers, "n2": Answers}, over + cfg.TTL, cfg.TTL, Verdict{Evict: true}},
	} {
		l := Lost{Member: Member{Node: "n5"}, For: c.silent}
		if got := cfg.Judge(l, "n1", c.members, c.words, voters, c.led); got != c.want {
			t.Errorf("%s: %+v", c.name, got)
		}
	}
	if w := Words(map[string]Reach{"n2": Refused, "n3": Silent, "n4": Refused}); w != "machine is up but clusterd "+
		"does not respond, as seen from n2, n4; unreachable from n3" {
		t.Errorf("%q", w)
	}
}
