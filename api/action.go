package api

import (
	"encoding/json"

	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

// Action is a suggested clusteradm command as data. Its values are not quoted.
type Action struct {
	// Name is the command without its arguments, such as "volume replica add".
	Name string `json:"name" yaml:"name"`
	// Args has the operands.
	Args []string `json:"args,omitempty" yaml:"args,omitempty"`
	// Flags has the value of each flag, by its name without dashes. A flag without a value has "true".
	Flags map[string]string `json:"flags,omitempty" yaml:"flags,omitempty"`
	// Placeholders lists the operands and values that the user must replace, such as "NODE".
	Placeholders []string `json:"placeholders,omitempty" yaml:"placeholders,omitempty"`
	// LastResort is set if the command deletes or overwrites data, gives up a node, cuts off a host or
	// overrides a safety rule. A client should not highlight such a command, and never run it unasked.
	LastResort bool `json:"last_resort,omitempty" yaml:"last_resort,omitempty"`
}

// PackedAction is an Action that is stored as a string, so that the containing struct can be
// compared with ==. It is encoded as an Action in JSON and YAML, and is empty if there is no action.
type PackedAction string

// ActionOf returns the action for the text of advice. It is empty unless the text begins with a
// clusteradm command that is clearly separated from the rest.
func ActionOf(text string) PackedAction {
	a, _ := advice.Parse(text)
	return Action(a).pack()
}

func (a Action) pack() PackedAction {
	if a.Name == "" {
		return ""
	}
	b, _ := json.Marshal(a) // strings can always be encoded
	return PackedAction(b)
}

// Unpack returns the action, and reports whether there is one.
func (p PackedAction) Unpack() (a Action, ok bool) {
	ok = json.Unmarshal([]byte(p), &a) == nil
	return a, ok
}

// MarshalJSON implements json.Marshaler.
func (p PackedAction) MarshalJSON() ([]byte, error) {
	if !json.Valid([]byte(p)) {
		return []byte("null"), nil
	}
	return []byte(p), nil
}

// MarshalYAML implements yaml.Marshaler.
func (p PackedAction) MarshalYAML() (any, error) {
	a, _ := p.Unpack()
	return a, nil
}

// UnmarshalJSON implements json.Unmarshaler.
func (p *PackedAction) UnmarshalJSON(b []byte) error {
	var a Action
	if err := json.Unmarshal(b, &a); err != nil {
		return err
	}
	*p = a.pack()
	return nil
}
