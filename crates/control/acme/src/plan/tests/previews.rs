//! The limits of previews, and how long their certificates stay.

use super::*;

/// A site that has taken all steps that it can with this budget, which each leader reads anew.
fn site(host: &str, is_preview: bool, limit: u32, budget: &mut Budget) -> Model {
    let mut model = Model::without_ca(&[host]);
    model.enable(|config| (config.order_limit, config.dns) = (Some(limit), dns()));
    model.situation.is_for_previews = Some(is_preview);
    model.situation.budget = serde_json::from_value(serde_json::json!(budget)).unwrap();
    model.settle();
    budget.clone_from(&model.situation.budget);
    model
}

fn orders_of_40_previews(limit: u32, budget: &mut Budget) -> usize {
    (0..40).map(|n| site(&format!("b{n}.example.com"), true, limit, budget).orders.len()).sum()
}

#[test]
fn previews_get_30_certificates_a_week() {
    let mut budget = Budget::default();
    assert_eq!(orders_of_40_previews(300, &mut budget), 30);
    for (host, is_preview) in [(BLOG, false), ("*.example.com", true), ("b0.example.com", true)] {
        assert_eq!(site(host, is_preview, 300, &mut budget).orders.len(), 1, "{host}");
    }

    let mut late = site("late.example.com", true, 300, &mut budget);
    assert!(late.problem().unwrap().contains("30 certificates of a week"));
    assert_eq!(late.problem_kind(), Some(CertificateProblemKind::AwaitsBudget));
    late.run(DAY * 8);
    assert_eq!((&late.orders, late.problem()), (&vec![later(start(), DAY * 7)], None));
}

#[test]
fn previews_leave_orders_to_production() {
    let mut budget = Budget::default();
    assert_eq!(orders_of_40_previews(30, &mut budget), 5);
    assert_eq!(site(BLOG, false, 30, &mut budget).orders.len(), 1);
}

#[test]
fn a_certificate_stays_for_two_weeks_after_its_preview() {
    let mut model = site(BLOG, true, 300, &mut Budget::default());
    for days in [13, 13, 15] {
        (model.situation.hosts, model.situation.is_for_previews) =
            (Some(names(&[BLOG])), Some(true));
        model.settle();
        (model.situation.hosts, model.situation.is_for_previews) = (None, None);
        model.run(DAY * days);
        assert_eq!(model.situation.certificate().is_some(), days < 14);
    }
    assert!(model.orders.len() == 1 && model.situation.record.is_empty());
}

#[test]
fn a_certificate_stays_while_another_site_is_served_with_it() {
    let mut model = site(BLOG, true, 300, &mut Budget::default());
    (model.situation.hosts, model.situation.is_for_previews) = (None, Some(false));
    model.run(DAY * 30);
    assert!(model.situation.certificate().is_some());
}
