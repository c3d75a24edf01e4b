package api

import (
	"encoding/json"
	"testing"
)

func TestErrorKeepsItsActionInJSON(t *testing.T) {
	const next = "clusteradm disk detach 'a;b' --host HOST, on a node"
	sent := Error{Code: CodeRefused, Next: next, NextAction: ActionOf(next)}
	b, err := json.Marshal(sent)
	const want = `{"code":"refused","message":"","next":"` + next + `",` +
		`"next_action":{"name":"disk detach","args":["a;b"],"flags":{"host":"HOST"},"placeholders":["HOST"],"last_resort":true}}`
	if err != nil || string(b) != want {
		t.Fatalf("got %s, want %s: %v", b, want, err)
	}
	var got, old Error
	if err := json.Unmarshal(b, &got); err != nil || got != sent {
		t.Errorf("decoded %+v, want %+v: %v", got, sent, err)
	}
	if err := json.Unmarshal([]byte(`{"code":"refused","next":"clusteradm status"}`), &old); err != nil {
		t.Fatal(err)
	}
	if a, ok := old.NextAction.Unpack(); ok {
		t.Errorf("the error of an older node has the action %+v", a)
	}
}
