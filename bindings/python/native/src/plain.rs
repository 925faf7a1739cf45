//! Recognises the values that JSON restores exactly.

use pyo3::prelude::*;
use pyo3::types::{PyBool, PyDict, PyFloat, PyInt, PyList, PyString};

/// Also ends the walk through a value that contains itself.
pub(crate) const MAX_DEPTH: u32 = 32;

/// Whether `value` has only JSON's own types, without subclasses, in at most `depth` levels. Runs no Python code.
pub(crate) fn is_plain(value: &Bound<'_, PyAny>, depth: u32) -> bool {
    if value.is_exact_instance_of::<PyString>() || value.is_exact_instance_of::<PyInt>() {
        true
    } else if let Ok(dict) = value.cast_exact::<PyDict>() {
        depth > 0 && dict.iter().all(|(key, item)| key.is_exact_instance_of::<PyString>() && is_plain(&item, depth - 1))
    } else if let Ok(list) = value.cast_exact::<PyList>() {
        depth > 0 && list.iter().all(|item| is_plain(&item, depth - 1))
    } else if let Ok(float) = value.cast_exact::<PyFloat>() {
        float.value().is_finite()
    } else {
        value.is_none() || value.is_exact_instance_of::<PyBool>()
    }
}
