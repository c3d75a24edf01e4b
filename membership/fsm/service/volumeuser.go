package service

// ServiceOfVolume returns a service that uses a volume with one of the given names, or "". Stopped
// services count too.
func (m *Machine) ServiceOfVolume(names ...string) string { return m.s.UserOf(names...) }
