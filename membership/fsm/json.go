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

// RestoreJSON implements Machine.Restore for a state that WriteJSON wrote. The returned function
// stores the state in *dst. For version 0 that state is empty. Otherwise it is decoded from r and
// passed to complete, which validates it and fills in what the section omits.
func RestoreJSON[T any](dst **T, version uint32, r io.Reader, empty *T, complete func(*T) error) (func(), error) {
	if version == 0 {
		return func() { *dst = empty }, nil
	}
	state, err := ReadJSON[T](r)
	if err != nil {
		return nil, err
	}
	if err := complete(state); err != nil {
		return nil, err
	}
	return func() { *dst = state }, nil
}

// InitMap replaces a nil map, which a section that omits the field leaves behind, with an empty map.
func InitMap[K comparable, V any](m *map[K]V) {
	if *m == nil {
		*m = map[K]V{}
	}
}
