package settings

import (
	"encoding/json"

	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// SealedPrefix starts the key of every setting whose value is a Sealed in JSON. Such settings exist
// from cluster format 3 on, and a key rotation reseals them together with all other secrets.
const SealedPrefix = "sealed."

// Sealed is the value of a setting that contains a secret.
type Sealed struct {
	Public json.RawMessage `json:"public"` // the part of the value that is not secret
	Key    string          `json:"key"`    // ID of the sealing key
	Secret []byte          `json:"secret"` // sealed with the setting's key as its owner
}

// GetSealed returns a setting that contains a secret. Call it inside fsm.FSM.View.
func (m *Machine) GetSealed(key string) (s Sealed, ok bool) {
	v := m.s.Values[key]
	ok = v != nil && json.Unmarshal([]byte(v.Value), &s) == nil && len(s.Secret) > 0
	return s, ok
}

// Sealed implements members.Secrets.
func (m *Machine) Sealed() (out []members.Sealed) {
	for _, key := range m.KeysWithPrefix(SealedPrefix) {
		if s, ok := m.GetSealed(key); ok {
			out = append(out, members.Sealed{Kind: members.SecretOfSetting, Name: key, Owner: key, Key: s.Key, Was: s.Secret})
		}
	}
	return out
}

// Reseal implements members.Secrets. The setting gets a new version, so a concurrent Set that is
// based on the old value fails.
func (m *Machine) Reseal(index uint64, name, key string, next []byte) {
	s, _ := m.GetSealed(name)
	s.Key, s.Secret = key, next
	text, _ := json.Marshal(s) // Public was decoded from valid JSON
	m.s.Version++
	m.s.Values[name] = &Value{Value: string(text), Version: m.s.Version, Prev: m.s.Values[name].Version, Changed: index}
}
