package fsm

import (
	"encoding/json"
	"io"
)

// WriteJSON implements Machine.Snapshot for a state with a deterministic JSON encoding. The state
// may consist of structs, slices in a fixed order and maps with string keys, which encoding/json
// sorts.
func WriteJSON(w io.Writer, state any) error {
	b, err := json.Marshal(state)
	if err != nil {
		return err
	}
	_, err = w.Write(b)
	return err
}

// ReadJSON decodes a snapshot section for Machine.Restore, using DecodeStrict.
func ReadJSON[T any](r io.Reader) (*T, error) {
	b, err := io.ReadAll(r)
	if err != nil {
		return nil, err
	}
	v := new(T)
	if err := DecodeStrict(b, v); err != nil {
		return nil, err
	}
	return v, nil
}
