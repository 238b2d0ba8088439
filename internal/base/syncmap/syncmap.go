// Package syncmap hides a sync.Map from the importers of the struct that holds it.
package syncmap

// Map is implemented by *sync.Map, which is built on a large generic type. The compiler instantiates
// that type again in every package that can reach it, even through private fields, but it does not
// look behind an interface.
type Map interface {
	Load(key any) (value any, ok bool)
	Store(key, value any)
	Delete(key any)
	Range(f func(key, value any) bool)
	Clear()
}
