use super::*;
use crate::broker::Change;
use crate::plan::{Fault, Trouble};
use crate::scenario::Scenario;
use crate::seen::What;

#[test]
fn a_page_is_self_contained_and_describes_the_run() {
    let mut plan = Scenario::Calm.draw(7, 3_000);
    plan.faults.push(Fault { at_ms: 3_100, for_ms: 500, what: Trouble::BrokerPause { broker: 0 } });
    let (trial, page) = run(plan);
    assert!(page.contains(&format!("{:016x}", trial.report.hash)));
    for word in ["broker 0", "service 0", ">pause<", "End of the trace", " sent</title>", "broker 0 is ready from"] {
        assert!(page.contains(word), "no {word}");
    }
    assert!(!page.contains("http") && !page.contains("<script") && !page.contains("url("));
    // Every element that is opened is closed.
    for element in ["svg", "table", "pre", "div", "text"] {
        let opened = page.matches(&format!("<{element} ")).count() + page.matches(&format!("<{element}>")).count();
        assert_eq!(opened, page.matches(&format!("</{element}>")).count(), "{element}");
    }
}

#[test]
fn an_image_is_self_contained_and_shows_the_same_run() {
    let mut plan = Scenario::Calm.draw(7, 3_000);
    plan.scenario = "<by hand>".to_string();
    plan.faults.push(Fault { at_ms: 3_100, for_ms: 500, what: Trouble::BrokerPause { broker: 0 } });
    let (trial, image) = run_svg(&plan.clone().into());
    assert_eq!(trial.report.hash, Trial::run(plan).report.hash);
    assert!(image.starts_with("<svg xmlns=\"http://www.w3.org/2000/svg\"") && image.ends_with("</svg>\n"));
    for text in ["&lt;by hand&gt; seed 7: passed", "1 fault)", "sees broker 0", ">pause<", ">acknowledged<"] {
        assert!(image.contains(text), "no {text}");
    }
    assert!(!image.contains("<by hand>") && !image.contains("<div"));
}

#[test]
fn renewing_a_message_in_flight_is_not_drawn_as_a_claim() {
    let mut plan = Scenario::Calm.draw(7, 3_000);
    plan.knobs.claim_idle_ms = 2_000;
    plan.knobs.handler_timeout_ms = 1_600;
    plan.services.iter_mut().for_each(|service| service.subscribe_loop_ms = 0);
    plan.services.iter_mut().flat_map(|service| &mut service.consumes).for_each(|of| of.handler_us = 500_000);
    plan.work.truncate(20);
    let renewals = Rc::new(RefCell::new(0));
    let count = Rc::clone(&renewals);
    let _ = Trial::watched(plan.clone(), move |seen| {
        if let What::Changed(change) = &seen.what
            && let Change::Pending { from: Some(from), consumer, .. } = &**change
        {
            assert_eq!(from, consumer, "the run must have no claims");
            *count.borrow_mut() += 1;
        }
    });
    let (trial, page) = run(plan);
    assert!(trial.report.is_ok() && *renewals.borrow() > 0, "{:?}", trial.failure());
    assert_eq!(page.matches(" claimed</title>").count(), 1, "only the legend mentions claims");
}

#[test]
fn recording_a_run_does_not_change_its_hash() {
    let plan = Scenario::Churn.draw(5, 4_000);
    assert_eq!(run(plan.clone()).0.report.hash, Trial::run(plan).report.hash);
}

#[test]
fn html_special_characters_are_escaped() {
    assert_eq!(text::escape("<a href=\"x\">&"), "&lt;a href=&quot;x&quot;&gt;&amp;");
}
