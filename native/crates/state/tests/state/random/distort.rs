//! Changes one argument of a command to a boundary value, through the command's JSON form.

use serde_json::{Value, json};
use shoal_state::Command;
use shoal_types::rng::SeededRng;

/// Returns `command` with one number, list or text replaced, or unchanged if no replacement has the
/// type of its field.
pub fn distort(random: &mut SeededRng, command: Command) -> Command {
    for _ in 0..4 {
        let mut json = serde_json::to_value(&command).expect("a command has a JSON form");
        replace_one(random, &mut json);
        match serde_json::from_value(json) {
            Ok(distorted) if distorted != command => return distorted,
            _ => {}
        }
    }
    command
}

fn replace_one(random: &mut SeededRng, value: &mut Value) {
    match value {
        Value::Object(fields) if !fields.is_empty() => {
            let at = random.below(fields.len() as u64) as usize;
            replace_one(random, fields.values_mut().nth(at).expect("within the length"));
        }
        Value::Array(items) if !items.is_empty() => match random.below(4) {
            0 => items.clear(),
            1 => items.push(items[0].clone()),
            _ => {
                let at = random.below(items.len() as u64) as usize;
                replace_one(random, &mut items[at]);
            }
        },
        Value::String(text) => *text = "x".repeat([0, 1, 63, 300][random.below(4) as usize]),
        Value::Bool(flag) => *flag = !*flag,
        _ => {
            let own = value.as_u64().unwrap_or(0);
            let near = [own.wrapping_sub(1), own.wrapping_add(1), random.below(12)];
            let limits = [0, 0xff, 0xffff, u32::MAX.into(), i64::MAX as u64, u64::MAX];
            *value = json!(random.pick(&[&near[..], &limits].concat()));
        }
    }
}
