package invariants

import "fmt"

// A Checker checks the state of one object. It may remember the previous state, in order to check
// that a change was allowed.
type Checker interface {
	// Check returns an error that describes a violated invariant, or nil.
	Check() error
}

// A Sizer is a Checker for a state that can be large. Its caller may skip checks to save time, so
// its rules for changes must also hold across any number of changes.
type Sizer interface {
	// Size returns the number of records that Check visits.
	Size() int
}

// constructors is written only while packages are initialized.
var constructors []func(object any) Checker

// Register sets the function that creates the Checker for an object of type T. A public package can
// thereby offer its checks to another package without exporting them. Call it from an init function.
func Register[T any](newChecker func(T) Checker) {
	constructors = append(constructors, func(object any) Checker {
		if typed, ok := object.(T); ok {
			return newChecker(typed)
		}
		return nil
	})
}

// NewChecker returns a Checker for the object, or nil if its type is not registered.
func NewChecker(object any) Checker {
	for _, construct := range constructors {
		if c := construct(object); c != nil {
			return c
		}
	}
	return nil
}

// A Counter checks that a number never decreases. The zero value is ready to use.
type Counter struct{ highest uint64 }

// Advance records the current value, and returns an error if an earlier value was higher.
func (c *Counter) Advance(name string, value uint64) error {
	if value < c.highest {
		return fmt.Errorf("%s decreased from %d to %d", name, c.highest, value)
	}
	c.highest = value
	return nil
}

// Unique checks that no two objects have the same key. It maps each key to the name of its object.
type Unique[K comparable] map[K]string

// Add records that the named object has the key, and returns an error if another object has it too.
// what describes the key.
func (u Unique[K]) Add(what string, key K, name string) error {
	if other, taken := u[key]; taken {
		return fmt.Errorf("%s and %s have the same %s %v", other, name, what, key)
	}
	u[key] = name
	return nil
}
