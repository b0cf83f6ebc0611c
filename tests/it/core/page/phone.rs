//! What matters is within reach on a phone, and by keyboard.

use cfgserver_test_support::Lab;

use super::console::{Console, HEALTHY};
use crate::tools::status::{EAST, WEST};

const ENTER: &str = "\u{e007}";

/// The smallest distance between a memory figure and the cell before it, in pixels.
const SMALLEST_GAP: &str = "
    const edges = (cell) => {
      const range = document.createRange();
      range.selectNodeContents(cell);
      return range.getBoundingClientRect();
    };
    const cells = [...document.querySelectorAll('td.memory')].filter((cell) => cell.innerText !== '');
    const before = (cell) => [...cell.parentNode.children].slice(0, cell.cellIndex).findLast((one) => one.checkVisibility());
    return Math.min(...cells.map((cell) => edges(cell).left - edges(before(cell)).right))";

#[test]
#[ignore = "scripts/test --all"]
fn a_phone_shows_the_primaries_on_its_first_screen() {
    let Some(lab) = Lab::open() else { return };
    let Some(console) = Console::open(&lab, 1) else { return };
    let groups = ["orders", "sessions"].map(|name| console.add_group(&lab, name));
    let browser = &console.browser;
    browser.resize(390, 844);
    browser.wait_for_all(&[HEALTHY, "sessions\tok"]);
    let primaries = groups.each_ref().map(|[primary, _]| format!("{EAST}:{}", primary.port));
    assert_eq!(browser.texts("#groups td.address"), primaries);
    assert_eq!(
        browser.run("return document.getElementById('groups').getBoundingClientRect().bottom <= innerHeight"),
        true
    );
    assert_eq!(browser.run("return document.documentElement.scrollWidth"), 390);
    let gap = browser.run(SMALLEST_GAP);
    assert!(gap.as_f64().is_some_and(|pixels| pixels >= 16.0), "{gap}");

    // The verdict comes before the load.
    browser.show(&format!("host/{WEST}"));
    browser.wait_true("document.querySelector('.verdict')?.getBoundingClientRect().bottom < 300");

    // Each slash starts a new search.
    for name in ["orders", "sessions"] {
        browser.press("/");
        name.chars().for_each(|letter| browser.press(&letter.to_string()));
        browser.press(ENTER);
        browser.wait_true(&format!("location.hash === '#group/{name}'"));
    }
}
