//go:build invariants

package snap

import (
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/assert/invariants"
)

func wantViolation(t *testing.T, want string, run func()) {
	t.Helper()
	defer func() {
		if message, _ := recover().(string); !strings.HasPrefix(message, invariants.Prefix) || !strings.Contains(message, want) {
			t.Errorf("the panic is %q, want a violated invariant with %q", message, want)
		}
	}()
	run()
}

func TestInvariantsOfTheChain(t *testing.T) {
	for want, change := range map[string]func(*chain){
		"same snapshot ID":       func(c *chain) { c.Layers[1].ID = 1 },
		"not the last layer":     func(c *chain) { c.Layers[1].State = pending },
		"unknown state":          func(c *chain) { c.Layers[1].State = "" },
		"allocated numbers":      func(c *chain) { c.Layers[1].Logs[0].Number = 99 },
		"1.log is listed twice":  func(c *chain) { c.Layers[1].Logs[0].Number = 1 },
		"1.map is listed twice":  func(c *chain) { c.Layers[1].Map = 1 },
		"before it was removed":  func(c *chain) { c.drop(1) },
		"changed its position":   func(c *chain) { c.Layers[0], c.Layers[1] = c.Layers[1], c.Layers[0] },
		"went back":              func(c *chain) { c.Layers[2].State = pending },
		"changed its ID or size": func(c *chain) { c.Layers[0].Size = BlockSize },
		"lost a log":             func(c *chain) { c.Layers[0].Logs = nil },
	} {
		r := threeSnapshots()
		wantViolation(t, want, func() { must(r.update(func(c *chain) error { change(c); return nil })) })
	}
}

func TestInvariantsOfTheHead(t *testing.T) {
	for want, headOf := range map[string]func(*chain) *head{
		"blocks of snapshot 1": func(*chain) *head { return nil },
		"blocks of snapshot 3": func(c *chain) *head { return c.headAt(1) },
		"not in the chain":     func(*chain) *head { return &head{layer: 99} },
		"covers 1 blocks":      func(c *chain) *head { return &head{layer: c.Layers[2].Map, blocks: 1} },
	} {
		r := threeSnapshots()
		wantViolation(t, want, func() { r.replaceHead(headOf(r.chain.Load())) })
		wantViolation(t, want, func() { must(r.SetLabel(1, "any update checks the head too")) })
	}
}
