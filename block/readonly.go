package block

import "context"

// RefuseWrites implements the modifying methods of a read-only Device.
type RefuseWrites struct{}

func (RefuseWrites) WriteAt(context.Context, []byte, int64, Flags) error    { return ErrReadOnly }
func (RefuseWrites) Unmap(context.Context, int64, int64) error              { return ErrReadOnly }
func (RefuseWrites) WriteZeroes(context.Context, int64, int64, Flags) error { return ErrReadOnly }
func (RefuseWrites) Flush(context.Context) error                            { return nil }
