package escape

import "reflect"

// Strings returns a copy of v in which [Line] has been applied to every string that can be reached
// through exported fields, slices and pointers. Maps and interfaces are not followed. The value
// must not contain cycles.
func Strings[T any](v T) T {
	escapeInPlace(reflect.ValueOf(&v).Elem())
	return v
}

// escapeInPlace copies slices and the targets of pointers before it changes them, because the
// caller's value shares them.
func escapeInPlace(v reflect.Value) {
	if !v.CanSet() || v.IsZero() {
		return
	}
	switch v.Kind() {
	case reflect.String:
		v.SetString(Line(v.String()))
	case reflect.Struct:
		for i := range v.NumField() {
			escapeInPlace(v.Field(i))
		}
	case reflect.Slice:
		v.Set(reflect.AppendSlice(reflect.MakeSlice(v.Type(), 0, v.Len()), v))
		for i := range v.Len() {
			escapeInPlace(v.Index(i))
		}
	case reflect.Pointer:
		clone := reflect.New(v.Type().Elem())
		clone.Elem().Set(v.Elem())
		v.Set(clone)
		escapeInPlace(clone.Elem())
	}
}
