//go:build !amd64 || purego

package crypt

func hardwareEngines() []engine { return nil }
